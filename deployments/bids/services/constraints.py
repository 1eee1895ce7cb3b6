"""Builds bid requests, with the constraints that volumes, packages and failed starts add to the ensemble."""

from collections.abc import Sequence
from dataclasses import replace

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.failed_starts import explain_avoided_machines
from deployments.bids.services.job_packages import list_node_frameworks
from deployments.bids.services.predecessors import build_deployment_claimant
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment
from deployments.volumes.homes import locate_volume_homes, may_leave_volumes, pin_to_volume_homes


def build_ensemble_bid_request(
    owner: Identity, ensemble: Ensemble, deployment_name: str
) -> RequestedEnsemble:
    """Return the bid request for an ensemble that would be the owner's deployment with the name `deployment_name`."""
    return pin_to_volume_homes(
        RequestedEnsemble.from_ensemble(ensemble), locate_volume_homes(owner, ensemble, deployment_name)
    )


def build_deployment_bid_request(
    deployment: Deployment, ensemble: Ensemble, names: Sequence[str] | None = None
) -> RequestedEnsemble:
    """Return the bid request for a deployment, or for its ensemble nodes with these names."""
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    update = deployment.updates.filter(pk=deployment.update_id).first() if deployment.update_id else None
    moving = update.origins if update else {}  # their volumes come along
    held = {
        name: homes
        for name, homes in places.items()
        if name not in moving and not may_leave_volumes(deployment, homes)
    }
    requested = replace(
        RequestedEnsemble.from_ensemble(ensemble, names), claimant=build_deployment_claimant(deployment)
    )
    requested = pin_to_volume_homes(requested, held, deployment.pk)
    nodes = (
        replace(node, frameworks=list_node_frameworks(deployment, ensemble, node.name))
        for node in requested.nodes
    )
    requested = replace(requested, nodes=tuple(nodes))
    if deployment.only_tasks and len(ensemble.allocations) == 1 and not update:
        is_pinned = any(node.peer for node in requested.nodes)
        return requested.avoid_machines(explain_avoided_machines(deployment, is_pinned=is_pinned))
    return requested
