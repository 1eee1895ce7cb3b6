"""The rows of routers: their nodes get each plan, also a checked one of another site, and report back."""

from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any, Final
from uuid import UUID

from django.db import transaction
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from deployments.allocations.services.wakeups import wake_nodes
from deployments.models import Allocation, Deployment, Job, Router, Subnet
from deployments.networks.rules.checks import find_network_plan_error
from deployments.networks.rules.segments import collect_party_networks
from deployments.networks.rules.wire import NetworkPlan, Report
from deployments.networks.selectors import load_subnet_machines
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import REPORT_TASK, broadcast_deployment_change
from node.actors.rules.validation_errors import describe_first_error
from node.wake import NETWORK_QUEUE, enqueue_on_commit, format_node_queue

# The task that makes a node's part of a network what its row says, or removes it if there is no row.
JOIN: Final = "workers.tasks.subnet.join"


def record_router_report(deployment_id: str, node_id: UUID, report: Report) -> None:
    """Store the report of a node of this site, and pass its news on. A node that is no member any more has none."""
    row = Router.objects.filter(deployment=deployment_id, node=node_id)
    document = report.model_dump(mode="json")
    if list(row.values_list("report", flat=True)) in ([], [document]):
        return
    with transaction.atomic():
        rows = Deployment.objects.select_for_update(no_key=True).defer("demand", "metadata")
        deployment, router = rows.filter(pk=deployment_id).first(), row.defer("plan").first()
        if deployment is None or router is None:
            return
        row.update(report=document)
        if deployment.site:
            if has_report_changed(router.parsed_report, report):
                enqueue_on_commit(REPORT_TASK, deployment_id, queue=NETWORK_QUEUE)
        elif store_router_reports(deployment, {report.member: report}):
            request_subnet_replan(deployment)


def request_subnet_replan(deployment: Deployment) -> None:
    """Have the orchestrator look at the network of a deployment, because its members or their reports have changed."""
    deployment.has_subnet = deployment.unreconciled = True
    Deployment.objects.filter(pk=deployment.pk).update(has_subnet=True, unreconciled=True)
    enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")


def has_report_changed(before: Report | None, report: Report | None) -> bool:
    """Say whether two reports differ in more than the round trips, which never stay the same."""
    without: dict[str, Any] = {"links": {"__all__": {"round_trip_ms"}}}
    return (before and before.model_dump(exclude=without)) != (report and report.model_dump(exclude=without))


def store_router_reports(deployment: Deployment, reports: Mapping[str, Report | None]) -> bool:
    """Store reports by the ids of their members; None takes one back. Return whether the plan may have to change.

    The caller holds the lock of the deployment's row.
    """
    if (subnet := Subnet.objects.filter(pk=deployment.pk).only("reports").first()) is None:
        return False
    stored = subnet.parsed_reports
    documents = {
        key: report.model_dump(mode="json") for key, report in {**stored, **reports}.items() if report
    }
    if documents != subnet.reports:
        Subnet.objects.filter(pk=deployment.pk).update(reports=documents)
    if has_changed := any(has_report_changed(stored.get(key), report) for key, report in reports.items()):
        broadcast_deployment_change(deployment)
    return has_changed


def distribute_network_plan(
    deployment: Deployment, plan: NetworkPlan | None, nodes: Collection[UUID], now: datetime
) -> None:
    """Give these nodes of this site a plan, and take it from all others. Wake each for which that is news."""
    document = plan.model_dump(mode="json") if plan else None
    current_plans = dict(deployment.routers.values_list("node_id", "plan"))
    for node_id in sorted({*current_plans, *nodes}):
        wanted = document if node_id in nodes else None
        if wanted == current_plans.get(node_id):
            continue
        if wanted is None:
            deployment.routers.filter(node=node_id).delete()
        else:
            values = {"plan": wanted, "changed_at": now}
            Router.objects.update_or_create(deployment=deployment, node_id=node_id, defaults=values)
        enqueue_on_commit(JOIN, deployment.pk, queue=format_node_queue(node_id))
        if _has_waiting_member(current_plans.get(node_id)) and not _has_waiting_member(wanted):
            wake_nodes([(node_id, deployment.pk)])


def _has_waiting_member(plan: Mapping[str, Any] | None) -> bool:
    return plan is not None and any(member.get("waits") for member in plan["members"])


def describe_link_wait(allocation: Allocation, now: datetime) -> str:
    """Return what the start of an instance waits for, or "". An orchestrator that has gone does not hold it up."""
    if not allocation.deployment.has_subnet:
        return ""
    lately = now - timedelta(seconds=NUMBERS.subnet_wait_s)
    rows = Router.objects.filter(deployment=allocation.deployment_id, node=allocation.node_id)
    router = rows.filter(changed_at__gt=lately).first()
    member = router.parsed_plan.find_member(allocation.node.peer_id) if router else None
    return "the private network is up" if member and member.waits else ""


def set_subnet_flag(deployment: Deployment, *, has_subnet: bool) -> None:
    """Note whether the engine has to look at the network of a deployment."""
    if deployment.has_subnet != has_subnet:
        deployment.has_subnet = has_subnet
        Deployment.objects.filter(pk=deployment.pk).update(has_subnet=has_subnet)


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
