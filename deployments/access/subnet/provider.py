"""A provider's part in the network of a job: it checks the plan, gives it to its nodes, and collects their reports."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from pydantic import ValidationError

from deployments.access.subnet.machines import machines_of
from deployments.access.subnet.rules.checks import fault_of
from deployments.access.subnet.rules.segments import networks_of
from deployments.access.subnet.rules.wire import Plan, Report
from deployments.access.subnet.services import mark, routers_set
from deployments.models import Deployment, Job


def plan_accept(deployment: Deployment, document: Mapping[str, Any] | None, now: datetime) -> None:
    """Give the nodes of a job the plan of its orchestrator; None ends their membership.

    After a wrong plan they keep the one before, and the reports say what is wrong.
    """
    if document is None and not deployment.has_subnet:
        return
    machines = {key: one for key, one in machines_of(deployment).items() if one.live or one.resuming}
    plan, fault = None, ""
    if document is not None and machines:
        networks = networks_of(one.party for one in machines.values())
        try:
            plan = Plan.model_validate(document)
            fault = fault_of(plan, networks)
        except ValidationError as error:
            first = error.errors()[0]
            fault = f"{'.'.join(map(str, first['loc']))}: {first['msg']}"
    said = fault and f"the plan of the network is refused: {fault}".replace("\x00", "")[:500]
    Job.objects.filter(pk=deployment.pk).update(plan_fault=said)
    if not fault:
        nodes = [one.node_id for key, one in machines.items() if plan and plan.member(key)]
        routers_set(deployment, plan, nodes, now)
    mark(deployment, has_subnet=bool(plan or fault))


def reports_of(deployment: Deployment, job: Job) -> list[dict[str, Any]] | None:
    """Return the reports of a job's nodes, as they travel; None if it is in no network."""
    if not deployment.has_subnet or job.whole:
        return None
    rows = deployment.routers.exclude(report=None).order_by("pk")
    found: dict[str, Any] = dict(rows.values_list("node__peer_id", "report"))
    for key in machines_of(deployment) if job.plan_fault else ():
        found[key] = found.get(key, Report(member=key).model_dump(mode="json")) | {"problem": job.plan_fault}
    return list(found.values())
