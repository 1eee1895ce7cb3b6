"""Writes the desired state of instances, on behalf of a plan, a user or a job's orchestrator.

The caller holds the deployment's row lock.
"""

from collections.abc import Mapping
from datetime import datetime

from django.db.models import QuerySet

from capabilities.rules.snapshot import read_once
from capabilities.rules.statements import Statement
from deployments.allocations.rules.recovery import list_network_sharers
from deployments.allocations.services.kept_containers import require_kept_files_fit
from deployments.allocations.services.lifecycle import request_instances_stop
from deployments.allocations.services.recovery import request_attempt_restart, schedule_next_attempt
from deployments.allocations.services.wakeups import wake_nodes
from deployments.ensemble.parts import add_default_environment
from deployments.models import STOPPING, Allocation, Deployment
from deployments.models.allocation import build_desired_reason_columns
from deployments.networks.names import schedule_layout_update
from deployments.placement.commit import recommit_instances
from deployments.remote.services.parts import (
    build_address_environment,
    push_desired_to_parts,
)
from deployments.results.checkpoints import (
    NOT_DUE,
    fall_back_to_whole_version,
    inherit_results,
    require_complete_results,
)
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.statements.pauses import MachineBidsAgain
from deployments.versions.selectors import (
    load_scaled_ensemble,
    load_version_allocations,
    load_version_ensemble,
)
from deployments.volumes.homes import record_volumes_left_behind
from node.machines.services.ledger import clear_reservation_expiry
from node.models import Node

Status = Allocation.Status


def request_preparation(rows: QuerySet[Allocation]) -> None:
    """Set instances to STANDBY, and wake the workers that prepare the local ones."""
    rows.update(desired=Desired.STANDBY)
    local = list(rows.filter(node__site="").values_list("pk", "node", "deployment"))
    clear_reservation_expiry([key for key, _, _ in local])  # they may stand by indefinitely
    wake_nodes((node_id, deployment_id) for _, node_id, deployment_id in local)


def run_beside_predecessors(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Set instances to RUN while their predecessors continue to serve."""
    _link_predecessors(deployment, rows)
    rows.update(desired=Desired.RUN)


def mark_serving(rows: QuerySet[Allocation]) -> None:
    """Set instances to RUN, and make them the current instances of their allocations."""
    rows.update(desired=Desired.RUN, current=True)


def switch_over(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Retire the predecessors of these instances, and let the instances serve instead."""
    predecessors = Allocation.objects.filter(pk__in=_link_predecessors(deployment, rows))
    predecessors.update(current=False, desired=Desired.RETIRE, **NOT_DUE)
    mark_serving(rows)
    serving = rows.filter(node__site="", status=Status.RUNNING).order_by().values_list("node", flat=True)
    for node_id in set(serving):
        schedule_layout_update(deployment.pk, node_id)


def _link_predecessors(deployment: Deployment, rows: QuerySet[Allocation]) -> list[str]:
    """Link instances to those that they replace, and continue the attempt count; return the predecessors' keys."""
    keys = []
    for row in rows.filter(current=False).select_related("node").defer("spec"):
        if predecessor := deployment.allocations.filter(name=row.name).defer("spec").first():
            keys.append(predecessor.pk)
            attempt = row.attempt
            # Another site keeps its own count. Raising ours would make its reports look stale.
            if not row.node.site and not row.execution_id:
                attempt = max(attempt, predecessor.attempt)
            Allocation.objects.filter(pk=row.pk).update(
                replaces=predecessor, attempt=attempt, pins=predecessor.pins or row.pins
            )
            inherit_results(deployment, row, predecessor)
    return keys


def inject_peer_addresses(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Give new local instances the addresses of the others, and report data that stays on their old machines."""
    ensemble = load_scaled_ensemble(deployment)
    # Instances on one node find each other by name; those on several need each other's addresses.
    if len(ensemble.nodes) > 1 and deployment.allocations.order_by().values("node").distinct().count() > 1:
        inject_environment(rows.filter(node__site="", execution_id=""), build_address_environment(deployment))
    if _knows_several_nodes():
        record_volumes_left_behind(deployment, ensemble, rows)


@read_once
def _knows_several_nodes() -> bool:
    return Node.known.count() > 1


def inject_environment(rows: QuerySet[Allocation], values: Mapping[str, str]) -> None:
    """Add variables to the environment of instances that have not started."""
    if not values:
        return
    for row in rows:
        spec = add_default_environment(load_version_ensemble(row.version_id).allocations[row.name], values)
        Allocation.objects.filter(pk=row.pk).update(spec=spec.document())


def resume_ended(deployment: Deployment, rows: QuerySet[Allocation], now: datetime) -> None:
    """Request the next attempts of ended instances. Raise Refusal with all reasons if local capacity is lacking."""
    instances = list(rows.select_related("node"))
    local = [row for row in instances if not row.node.site]
    require_kept_files_fit(local)
    for row in instances:
        fall_back_to_whole_version(row)
    for row in local:
        require_complete_results(row)
    recommit_instances(deployment, local)
    for row in instances:
        if row.node.site:
            Allocation.objects.filter(pk=row.pk).update(
                status=Status.PENDING,
                execution_id="",
                reason="",
                detail="",
                give_back_reason=None,
                health="",
                early_ends=0,
                up_at=None,
                ended_at=None,
                end_reported_at=None,
                leased=load_version_allocations(row.version_id)[row.name].leased_on_resume,
            )
        else:
            row.early_ends = 0
            schedule_next_attempt(row, row.desired_reason_statement, now, pause_s=0.0, scope=None)


def resume_paused(deployment: Deployment, rows: QuerySet[Allocation], now: datetime) -> None:
    """Start paused instances whose machines have bid. Those on other sites follow in the engine's next step."""
    for row in rows.select_related("node"):
        request_next_attempt(deployment, row, MachineBidsAgain(), now)
    resume_ended(deployment, rows.filter(node__site=""), now)


def request_stop(
    deployment: Deployment, rows: QuerySet[Allocation], desired: Desired, reason: Statement, now: datetime
) -> None:
    """Request that instances stop or retire, on this site or another."""
    request_instances_stop(rows, desired, reason)
    push_desired_to_parts(deployment, set(rows.values_list("node__site", flat=True)), desired, now, rows)


def request_next_attempt(deployment: Deployment, row: Allocation, reason: Statement, now: datetime) -> None:
    """Request the next attempt of an instance. If it has ended, the engine commits capacity for it again."""
    rows = Allocation.objects.filter(pk=row.pk)
    if row.interruption or row.checkpoint_due:
        rows.update(interruption=None, **NOT_DUE)
    if row.status in ALLOCATION_TERMINAL or row.node.site:
        rows.update(
            desired=Desired.RUN, desired_attempt=row.attempt + 1, **build_desired_reason_columns(reason)
        )
        if row.status not in ALLOCATION_TERMINAL:
            push_desired_to_parts(deployment, {row.node.site}, Desired.RUN, now, rows)
        return
    request_attempt_restart(row, reason)
    # Instances that share its network lose their connectivity, so they restart too.
    names = list_network_sharers(load_scaled_ensemble(deployment), [row.name])
    sharers = deployment.allocations.filter(~STOPPING, name__in=names, status=Status.RUNNING)
    for other in sharers.defer("spec"):
        request_attempt_restart(other, reason)
