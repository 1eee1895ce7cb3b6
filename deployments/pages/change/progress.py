"""What the page of a deployment shows of its newest update, while that is under way or after it has failed."""

from __future__ import annotations

from dataclasses import dataclass

from deployments.change.selectors import Entry, entries_of, listed
from deployments.models import Allocation, Deployment
from deployments.rules.states import GOING_BACK, Desired, UpdateState
from deployments.version.selectors import wanted_in

STEPS_SHOWN = 30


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
        return self.state in (UpdateState.UNDOING, UpdateState.UNDONE, UpdateState.HALTED)


def progress_of(deployment: Deployment, rows: list[Allocation]) -> Progress | None:
    """Return the update that is under way, or the newest version if that has failed. `rows` are the instances."""
    update = deployment.update
    if update is None:
        later = deployment.versions.filter(number__gt=deployment.version.number).order_by("-number")
        found = [Progress(entry, False, []) for entry in entries_of(listed(later)[:1])]
        return next((one for one in found if one.failed), None)
    if update.version_id == update.previous_id:
        return None
    [entry] = entries_of(listed(deployment.versions.filter(pk=update.version_id)))
    wanted = wanted_in(deployment.version_id)
    other = wanted_in(
        update.version_id if deployment.version_id == update.previous_id else update.previous_id
    )
    live = [row for row in rows if row.desired != Desired.RETIRE]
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
        return Turn(name, "waiting" if row.prepared_at else "preparing", row.awaits)
    beside = "" if row.current else "beside the one that serves"
    return Turn(name, "starting", row.restart_why or row.progress or beside)
