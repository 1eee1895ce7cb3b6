"""The newest update or move on the page of a deployment, while that is under way or after it has failed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from deployments.lifecycle.change.selectors import Entry, entries_of, listed
from deployments.lifecycle.version.selectors import wanted_in, wanted_now
from deployments.models import Allocation, Deployment, Update
from deployments.rules.states import GOING_BACK, Desired, UpdateState

STEPS_SHOWN = 30
FAILED = (UpdateState.UNDOING, UpdateState.UNDONE, UpdateState.HALTED)


@dataclass(frozen=True, slots=True)
class Turn:
    """How far the replacement of one allocation is: the name of a state, and more words."""

    name: str
    state: str
    words: str = ""


@dataclass(frozen=True, slots=True)
class Progress:
    """A version with its update. One that is under way has `turns`."""

    entry: Entry
    under_way: bool
    turns: list[Turn]
    total: int = 0
    done: int = 0

    @property
    def state(self) -> str:
        """The state of the update."""
        return self.entry.update.state if self.entry.update else ""

    @property
    def back(self) -> bool:
        """Whether it goes back now."""
        return self.state in GOING_BACK

    @property
    def paused(self) -> bool:
        """Whether it waits for somebody's decision."""
        return self.state in (UpdateState.PAUSED, UpdateState.HALTED)

    @property
    def failed(self) -> bool:
        """Whether an instance of it did not get ready."""
        return self.state in FAILED


@dataclass(frozen=True, slots=True)
class Moving:
    """A move that is under way or has failed. `instance` is the one that did not get ready."""

    under_way: bool
    back: bool
    failed: bool
    reason: str
    reasons: list[dict[str, Any]]
    instance: str
    sent_bytes: int
    total_bytes: int


def moving_of(deployment: Deployment, move: Update) -> Moving | None:
    """Return how far a move is; None if it is over and has not failed."""
    under_way, failed = deployment.update_id == move.pk, move.state in FAILED
    if not (under_way or failed):
        return None
    transfers = list(move.transfers.all())
    return Moving(
        under_way=under_way,
        back=move.state in GOING_BACK,
        failed=failed,
        reason=move.reason or deployment.reason,
        reasons=move.reasons,
        instance=move.failed.instance_id if move.failed else "",
        sent_bytes=sum(one.sent_bytes for one in transfers),
        total_bytes=sum(one.total_bytes for one in transfers),
    )


def progress_of(deployment: Deployment, update: Update, rows: list[Allocation]) -> Progress | None:
    """Return how far an update is; None if it is over and has not failed. `rows` are the instances."""
    under_way = deployment.update_id == update.pk
    if not (under_way or (update.state in FAILED and deployment.version_id == update.previous_id)):
        return None
    [entry] = entries_of(listed(deployment.versions.filter(pk=update.version_id)))
    if not under_way:
        return Progress(entry, False, [])
    wanted = wanted_now(deployment)
    other = wanted_now(
        deployment, update.version_id if deployment.version_id == update.previous_id else update.previous_id
    )
    live = [row for row in rows if row.desired != Desired.RETIRE and (row.current or not row.spare)]
    turns = []
    for name in {**wanted, **other}:
        own = [row for row in live if row.name == name]
        if name not in wanted:
            turns.append(
                Turn(name, "waiting", "it ends once the others are up")
                if own
                else Turn(name, "done", "removed")
            )
        elif name not in other or other[name].hash != wanted[name].hash:
            new = (row for row in own if wanted_in(row.version_id)[name].hash == wanted[name].hash)
            turns.append(_turn(name, max(new, key=lambda row: (row.current, row.round), default=None)))
    turns.sort(key=lambda one: one.state == "done")
    return Progress(entry, True, turns[:STEPS_SHOWN], len(turns), sum(one.state == "done" for one in turns))


def _turn(name: str, row: Allocation | None) -> Turn:
    if row is None:
        return Turn(name, "waiting", "for its turn")
    if row.status == Allocation.Status.FAILED:
        return Turn(name, "failed", row.why)
    if row.current and (row.up_at or row.status == Allocation.Status.COMPLETED):
        return Turn(name, "done")
    if row.desired in (Desired.HOLD, Desired.STANDBY):
        return Turn(name, "waiting" if row.prepared_at else "starting", row.awaits)
    beside = "" if row.current else "beside the one that serves"
    return Turn(name, "starting", row.restart_why or row.progress or beside)
