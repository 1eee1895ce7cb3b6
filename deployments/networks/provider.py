"""A provider's part in the network of a job: it checks the plan, gives it to its nodes, and collects their reports."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from pydantic import ValidationError

from deployments.models import Deployment, Job
from deployments.networks.machines import load_subnet_machines
from deployments.networks.rules.checks import find_network_plan_error
from deployments.networks.rules.segments import collect_party_networks
from deployments.networks.rules.wire import NetworkPlan, Report
from deployments.networks.services import distribute_network_plan, set_subnet_flag
from node.actors.rules.validation_errors import describe_first_error


def accept_network_plan(deployment: Deployment, document: Mapping[str, Any] | None, now: datetime) -> None:
    """Give the nodes of a job the plan of its orchestrator; None ends their membership.

    After a wrong plan they keep the one before, and the reports say what is wrong.
    """
    if document is None and not deployment.has_subnet:
        return
    machines = {
        key: machine
        for key, machine in load_subnet_machines(deployment).items()
        if machine.live or machine.resuming
    }
    plan, problem = None, ""
    if document is not None and machines:
        networks = collect_party_networks(machine.party for machine in machines.values())
        try:
            plan = NetworkPlan.model_validate(document)
            problem = find_network_plan_error(plan, networks)
        except ValidationError as error:
            problem = describe_first_error(error, "the plan")
    message = problem and f"the plan of the network is refused: {problem}".replace("\x00", "")[:500]
    Job.objects.filter(pk=deployment.pk).update(plan_fault=message)
    if not problem:
        nodes = [machine.node_id for key, machine in machines.items() if plan and plan.find_member(key)]
        distribute_network_plan(deployment, plan, nodes, now)
    set_subnet_flag(deployment, has_subnet=bool(plan or problem))


def collect_router_reports(deployment: Deployment, job: Job) -> list[dict[str, Any]] | None:
    """Return the reports of a job's nodes, as they travel; None if it is in no network."""
    if not deployment.has_subnet:
        return None
    rows = deployment.routers.filter(report__isnull=False).order_by("pk")
    reports: dict[str, Any] = dict(rows.values_list("node__peer_id", "report"))
    for key in load_subnet_machines(deployment) if job.plan_fault else ():
        reports[key] = reports.get(key, Report(member=key).model_dump(mode="json")) | {
            "problem": job.plan_fault
        }
    return list(reports.values())
