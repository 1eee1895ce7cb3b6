"""Changes the wishes of instances in their rows: for a plan, for a person, or for the orchestrator of a job.

The caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from django.db.models import QuerySet

from capabilities.rules.snapshot import read_once
from deployments.lifecycle.allocation.rules.recovery import sharers
from deployments.lifecycle.allocation.services.checkpoints import clear_interruption, inherit_checkpoint
from deployments.lifecycle.allocation.services.kept import require_kept_files_fit
from deployments.lifecycle.allocation.services.lifecycle import allocations_stop
from deployments.lifecycle.allocation.services.names import arrange_soon
from deployments.lifecycle.allocation.services.recovery import attempt_again, attempt_end_ask
from deployments.lifecycle.allocation.services.waking import wake_nodes
from deployments.lifecycle.version.selectors import ensemble_in, ensemble_now, wanted_in
from deployments.models import STOPPING, Allocation, Deployment
from deployments.placement.services.commit import commit_again
from deployments.remote.services.parts import environment_of, note_unkept, parts_tell
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.spec.ensemble.parts import with_environment
from deployments.storage.volume.places import note_left_behind
from node.machine.services.ledger import clear_reservation_expiry
from node.models import Node

Status = Allocation.Status


def prepare(rows: QuerySet[Allocation]) -> None:
    """Let instances stand by, and wake the workers that prepare those of this site."""
    rows.update(desired=Desired.STANDBY)
    here = list(rows.filter(node__site="").values_list("pk", "node", "deployment"))
    clear_reservation_expiry([key for key, _, _ in here])  # nobody knows how long they wait for their turn
    wake_nodes((node_id, deployment_id) for _, node_id, deployment_id in here)


def run_beside(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Let instances run, while those that they replace go on serving."""
    _succeed(deployment, rows)
    rows.update(desired=Desired.RUN)


def serve(rows: QuerySet[Allocation]) -> None:
    """Let instances run and serve."""
    rows.update(desired=Desired.RUN, current=True)


def switch_over(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Let instances serve in the place of those before them."""
    before = Allocation.objects.filter(pk__in=_succeed(deployment, rows))
    before.update(current=False, desired=Desired.RETIRE)
    serve(rows)
    serving = rows.filter(node__site="", status=Status.RUNNING).order_by().values_list("node", flat=True)
    for node_id in set(serving):
        arrange_soon(deployment.pk, node_id)


def _succeed(deployment: Deployment, rows: QuerySet[Allocation]) -> list[str]:
    """Note which instances these replace, and continue their count of attempts; return their keys."""
    keys = []
    for row in rows.filter(current=False).select_related("node").defer("spec"):
        if before := deployment.allocations.filter(name=row.name).defer("spec").first():
            keys.append(before.pk)
            # Another site counts by itself, and its report of an end with a lower number would be ignored.
            attempt = row.attempt if row.node.site or row.execution_id else max(row.attempt, before.attempt)
            Allocation.objects.filter(pk=row.pk).update(replaces=before, attempt=attempt)
            inherit_checkpoint(deployment, row, before)
    return keys


def give_addresses(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Give new instances of this site the addresses of the others, and note what they leave behind."""
    ensemble = ensemble_now(deployment)
    # Instances on one node find each other by name; those on several need each other's addresses.
    if len(ensemble.nodes) > 1 and deployment.allocations.order_by().values("node").distinct().count() > 1:
        give_environment(rows.filter(node__site="", execution_id=""), environment_of(deployment))
    if _knows_several_nodes():
        note_left_behind(
            deployment, ensemble, {row.ensemble_node: row.node for row in rows.select_related("node")}
        )
        note_unkept(deployment, rows)


@read_once
def _knows_several_nodes() -> bool:
    return Node.known.count() > 1


def give_environment(rows: QuerySet[Allocation], values: Mapping[str, str]) -> None:
    """Add variables to the environment of instances that have not started."""
    for row in rows if values else ():
        spec = with_environment(ensemble_in(row.version_id).allocations[row.name], values)
        Allocation.objects.filter(pk=row.pk).update(spec=spec.document())


def resume(deployment: Deployment, rows: QuerySet[Allocation], now: datetime) -> None:
    """Ask for the next attempts of ended instances. Raise Refusal with every reason if a node here has no room."""
    listed = list(rows.select_related("node"))
    here = [row for row in listed if not row.node.site]
    require_kept_files_fit(here)
    commit_again(deployment, here)
    for row in listed:
        if row.node.site:
            Allocation.objects.filter(pk=row.pk).update(
                status=Status.PENDING,
                execution_id="",
                reason="",
                detail="",
                health="",
                early_ends=0,
                up_at=None,
                ended_at=None,
                leased=wanted_in(row.version_id)[row.name].leased_on_resume,
            )
        else:
            row.early_ends = 0
            attempt_again(row, row.desired_why, now, pause_s=0.0, scope=None)


def resume_paused(deployment: Deployment, rows: QuerySet[Allocation], now: datetime) -> None:
    """Start paused instances whose machines have bid. Those on other sites follow in the engine's next step."""
    for row in rows.select_related("node"):
        again(deployment, row, "its machine takes it again", now)
    resume(deployment, rows.filter(node__site=""), now)


def stop(
    deployment: Deployment, rows: QuerySet[Allocation], desired: Desired, why: str, now: datetime
) -> None:
    """Ask to stop or retire instances, on this site or another."""
    allocations_stop(rows, desired, why)
    parts_tell(deployment, set(rows.values_list("node__site", flat=True)), desired, now, rows)


def again(deployment: Deployment, row: Allocation, why: str, now: datetime) -> None:
    """Ask for the next attempt of an instance. The engine gives room to one that has ended."""
    rows = Allocation.objects.filter(pk=row.pk)
    if row.interruption or row.checkpoint:
        clear_interruption(rows)
    if row.status in ALLOCATION_TERMINAL or row.node.site:
        rows.update(desired=Desired.RUN, desired_attempt=row.attempt + 1, desired_why=why[:120])
        if row.status not in ALLOCATION_TERMINAL:
            parts_tell(deployment, {row.node.site}, Desired.RUN, now, rows)
        return
    attempt_end_ask(row, why)
    # Instances that share its network lose that, and restart with it.
    names = sharers(ensemble_now(deployment), [row.name])
    for other in deployment.allocations.filter(~STOPPING, name__in=names, status=Status.RUNNING).defer(
        "spec"
    ):
        attempt_end_ask(other, why)
