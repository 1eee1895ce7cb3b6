"""Keeps the private network in step with the instances. The network decides only one thing: that new ones wait."""

from __future__ import annotations

from datetime import datetime

from deployments.access.subnet.orchestrator import SubnetOutcome, reconcile_subnet
from deployments.access.subnet.provider import accept_network_plan
from deployments.engine.facts import DeploymentFacts
from deployments.lifecycle.version.selectors import find_readable_ensemble
from deployments.models import Deployment
from deployments.remote.services.parts import resend_parts
from deployments.rules.states import Desired


def sync_private_network(deployment: Deployment, facts: DeploymentFacts, now: datetime) -> SubnetOutcome:
    """Write the next plan of the network, and tell the sites. A deployment on one machine costs no query."""
    if facts.job is not None:
        if facts.ended:
            accept_network_plan(deployment, None, now)
        return SubnetOutcome()
    # An instance that stops may still need the others, so the network stays as it is until the end.
    stopping = facts.desired is Desired.STOP and not facts.ended
    if stopping or not (deployment.has_subnet or _may_need_subnet(deployment, facts)):
        return SubnetOutcome()
    sync_result = reconcile_subnet(deployment, now)
    resend_parts(deployment, sync_result.tell, now)
    return sync_result


def _may_need_subnet(deployment: Deployment, facts: DeploymentFacts) -> bool:
    machines = {instance.machine.id for instance in facts.live}
    ensemble = find_readable_ensemble(deployment.version_id) if len(machines) == 1 else None
    return len(machines) > 1 or bool(ensemble and ensemble.subnet_join)
