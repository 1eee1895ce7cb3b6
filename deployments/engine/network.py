"""Keeps the private network in step with the instances. The network decides only one thing: that new ones wait."""

from __future__ import annotations

from datetime import datetime

from deployments.access.subnet.orchestrator import Followed, subnet_follow
from deployments.access.subnet.provider import plan_accept
from deployments.engine.facts import Facts
from deployments.lifecycle.version.selectors import readable
from deployments.models import Deployment
from deployments.remote.services.parts import parts_renew
from deployments.rules.states import Desired


def network_follow(deployment: Deployment, facts: Facts, now: datetime) -> Followed:
    """Write the next plan of the network, and tell the sites. A deployment on one machine costs no query."""
    if facts.job is not None:
        if facts.ended:
            plan_accept(deployment, None, now)
        return Followed()
    # An instance that stops may still need the others, so the network stays as it is until the end.
    stopping = facts.desired is Desired.STOP and not facts.ended
    if stopping or not (deployment.has_subnet or _may_need_one(deployment, facts)):
        return Followed()
    followed = subnet_follow(deployment, now)
    parts_renew(deployment, followed.tell, now)
    return followed


def _may_need_one(deployment: Deployment, facts: Facts) -> bool:
    machines = {one.machine.id for one in facts.live}
    ensemble = readable(deployment.version_id) if len(machines) == 1 else None
    return len(machines) > 1 or bool(ensemble and ensemble.subnet_join)
