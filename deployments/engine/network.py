"""Keeps the private network of a deployment in sync with its instances."""

from datetime import datetime

from deployments.engine.facts import DeploymentFacts
from deployments.models import Deployment
from deployments.networks.orchestrator import SubnetOutcome, reconcile_subnet
from deployments.networks.provider import accept_network_plan
from deployments.remote.services.parts import resend_parts
from deployments.rules.states import Desired
from deployments.versions.selectors import find_readable_ensemble


def sync_private_network(deployment: Deployment, facts: DeploymentFacts, now: datetime) -> SubnetOutcome:
    """Update the private network's plan, and notify the sites. A deployment on one machine costs no query.

    The result affects the engine in one way only: new instances may have to wait for the network.
    """
    if facts.job is not None:
        if facts.ended:
            accept_network_plan(deployment, None, now)
        return SubnetOutcome()
    # A stopping instance may still need the others, so the network stays unchanged until all have ended.
    stopping = facts.desired is Desired.STOP and not facts.ended
    if stopping or not (deployment.has_subnet or _may_need_subnet(deployment, facts)):
        return SubnetOutcome()
    sync_result = reconcile_subnet(deployment, now)
    resend_parts(deployment, sync_result.tell, now)
    return sync_result


def _may_need_subnet(deployment: Deployment, facts: DeploymentFacts) -> bool:
    machines = {instance.machine.id for instance in facts.live}
    if len(machines) != 1:
        return len(machines) > 1
    ensemble = find_readable_ensemble(deployment.version_id)
    return bool(ensemble and ensemble.subnet_join)
