"""Starts ended deployments and allocations again, with their names, volumes and ports.

An allocation on a node of this site starts where it was, with the next number of attempt, so its history and its logs
go on. What ran on other sites is placed again, because those have released it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from django.db import transaction

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocation.services.recovery import attempt_again
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Deployment
from deployments.placement.services.commit import commit_again
from deployments.placement.services.negotiation import allocations_delete
from deployments.quota.services import demand_in, enforce
from deployments.rules import states
from deployments.services.stop import ADVANCE
from deployments.services.submit import deadline_seconds, refuse_unready
from deployments.services.timeline import START, announce, move, record
from deployments.services.unconfirmed_ends import unreached
from deployments.volume.services import refuse_second_writer
from deployments.volume.told import volumes_told
from node.wake import wake

Status = Allocation.Status


def deployment_start(
    pk: str,
    chosen: Sequence[str] = (),
    *,
    actor: str,
    name: str,
    now: datetime,
    deadline_s: float | None = None,
) -> list[str]:
    """Start an ended deployment again; return the names of the allocations that start.

    `chosen` are ids of allocations. Without any, all start that have not completed, or all if everything has.
    """
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=pk)
        _refuse(deployment)
        owner, ensemble = deployment.owner, Ensemble.from_document(deployment.ensemble)
        refuse_unready(owner, deployment.orchestrator, ensemble)
        refuse_second_writer(owner, deployment.name, ensemble)
        enforce(owner, demand_in(deployment), without=pk, running_time_s=ensemble.max_runtime_s or None)
        rows = list(deployment.allocations.select_related("node"))
        starting = _starting(rows, chosen)
        _reopen(deployment, now + timedelta(seconds=deadline_seconds(deadline_s)), now)
        record(deployment, START, f"{name} started it again", actor=actor)
        for told in volumes_told(owner, ensemble, deployment.name):
            if not told.exists:
                record(deployment, "notice", told.sentence)
        allocations_again(
            deployment, [row for row in starting if not row.node.site], f"started by {name}", now
        )
        gone = {row.ensemble_node for row in starting if row.node.site}
        allocations_delete(deployment, sorted(gone))
        placed = {row.ensemble_node for row in rows} - gone
        missing = [node for node in ensemble.nodes if node not in placed]
        if not placed:
            move(deployment, states.PREPARING, "asking for bids again", reason="", reasons=[])
        elif missing:
            move(deployment, states.UPDATING, f"placing {', '.join(missing)}", reason="", reasons=[])
        elif any(row.status in _UNWELL for row in rows if row not in starting):
            # The others stay as they ended, so this is no start of the whole deployment.
            move(deployment, states.RUNNING, "a part of it starts again", reason="", reasons=[])
        else:
            move(deployment, states.PROVISIONING, "starting again", reason="", reasons=[])
        wake(ADVANCE, deployment.pk, queue="orchestrator")
    return sorted(map(str, starting)) or sorted(ensemble.allocations)


_UNWELL = (Status.FAILED, Status.TERMINATED, Status.STOPPED)


def allocations_again(deployment: Deployment, rows: Sequence[Allocation], why: str, now: datetime) -> None:
    """Ask for the next attempts of ended allocations, on the nodes of this site where they were.

    Call it in a transaction with the deployment's row locked. Raise Refusal with every reason if a node has no room.
    """
    if not rows:
        return
    commit_again(deployment, Ensemble.from_document(deployment.ensemble), rows)
    for row in rows:
        row.early_ends = 0
        attempt_again(row, why, now, pause_s=0.0, scope=None)
    announce(deployment, {row.node_id for row in rows})


def _refuse(deployment: Deployment) -> None:
    if deployment.site:
        raise Refusal(
            "not_orchestrator",
            f"{deployment.name} is a part of a deployment of another site, which alone can start it again",
            status=409,
            hint="start it at the site that it was submitted to",
        )
    if deployment.status not in states.TERMINAL or deployment.delete_wanted:
        raise Refusal(
            "deployment_not_ended",
            f"{deployment.name} is {deployment.status}",
            status=409,
            hint="wait until it has ended" if deployment.stop_wanted else "name an allocation that has ended",
        )
    if names := unreached(deployment):
        raise Refusal(
            "end_unconfirmed",
            f"{', '.join(names)} could not be told yet to stop, and may still run a part of {deployment.name}",
            status=409,
            hint="wait until its outcome is no longer unconfirmed, or deploy the ensemble again",
        )


def _starting(rows: Iterable[Allocation], chosen: Sequence[str]) -> list[Allocation]:
    listed = list(rows)
    if chosen:
        return [row for row in listed if row.pk in chosen]
    return [row for row in listed if row.status != Status.COMPLETED] or listed


def _reopen(deployment: Deployment, deadline_at: datetime, now: datetime) -> None:
    """Set everything about the end and the first start back. The next round has a number that no share has."""
    values = {
        "attempt": deployment.attempt + 1,
        "outcome": "",
        "stop_wanted": False,
        "fail_wanted": False,
        "completed_at": None,
        "running_at": None,
        "queued_at": None,
        "queue_until": now + timedelta(seconds=NUMBERS.queue_wait_s) if deployment.queue_wanted else None,
        "deadline_at": deadline_at,
    }
    Deployment.objects.filter(pk=deployment.pk).update(**values)
    for name, value in values.items():
        setattr(deployment, name, value)
