"""The newest update or move on the page of a deployment, while that is under way or after it has failed."""

from dataclasses import dataclass
from typing import Any

from deployments.models import Allocation, Deployment, Update
from deployments.rules.states import ROLLBACK_STATES, Desired, UpdateState
from deployments.updates.selectors import Entry, build_history_entries, defer_version_documents
from deployments.versions.selectors import load_scaled_allocations, load_version_allocations

STEPS_SHOWN = 30
FAILED = (UpdateState.UNDOING, UpdateState.UNDONE, UpdateState.HALTED)


@dataclass(frozen=True, slots=True)
class ReplacementProgress:
    """How far the replacement of one allocation is: the name of a state, and more words."""

    name: str
    state: str
    words: str = ""


@dataclass(frozen=True, slots=True)
class UpdateProgress:
    """A version with its update. One that is under way has `turns`."""

    entry: Entry
    under_way: bool
    turns: list[ReplacementProgress]
    total: int = 0
    done: int = 0

    @property
    def state(self) -> str:
        """The state of the update."""
        return self.entry.update.state if self.entry.update else ""

    @property
    def back(self) -> bool:
        """Whether it goes back now."""
        return self.state in ROLLBACK_STATES

    @property
    def paused(self) -> bool:
        """Whether it waits for somebody's decision."""
        return self.state in (UpdateState.PAUSED, UpdateState.HALTED)

    @property
    def failed(self) -> bool:
        """Whether an instance of it did not get ready."""
        return self.state in FAILED


@dataclass(frozen=True, slots=True)
class MoveProgress:
    """A move that is under way or has failed. `instance` is the one that did not get ready."""

    under_way: bool
    back: bool
    failed: bool
    reason: str
    reasons: list[dict[str, Any]]
    instance: str
    sent_bytes: int
    total_bytes: int


def find_move_progress(deployment: Deployment, move: Update) -> MoveProgress | None:
    """Return how far a move is; None if it is over and has not failed."""
    under_way, failed = deployment.update_id == move.pk, move.state in FAILED
    if not (under_way or failed):
        return None
    transfers = list(move.transfers.all())
    return MoveProgress(
        under_way=under_way,
        back=move.state in ROLLBACK_STATES,
        failed=failed,
        reason=move.reason or deployment.reason,
        reasons=move.reasons,
        instance=move.failed.instance_id if move.failed else "",
        sent_bytes=sum(transfer.sent_bytes for transfer in transfers),
        total_bytes=sum(transfer.total_bytes for transfer in transfers),
    )


def find_update_progress(
    deployment: Deployment, update: Update, rows: list[Allocation]
) -> UpdateProgress | None:
    """Return how far an update is; None if it is over and has not failed. `rows` are the instances."""
    under_way = deployment.update_id == update.pk
    if not (under_way or (update.state in FAILED and deployment.version_id == update.previous_id)):
        return None
    [entry] = build_history_entries(defer_version_documents(deployment.versions.filter(pk=update.version_id)))
    if not under_way:
        return UpdateProgress(entry, False, [])
    wanted = load_scaled_allocations(deployment)
    other = load_scaled_allocations(
        deployment, update.version_id if deployment.version_id == update.previous_id else update.previous_id
    )
    live = [row for row in rows if row.desired != Desired.RETIRE and (row.current or not row.spare)]
    replacements = []
    for name in {**wanted, **other}:
        own = [row for row in live if row.name == name]
        if name not in wanted:
            replacements.append(
                ReplacementProgress(name, "waiting", "it ends once the others are up")
                if own
                else ReplacementProgress(name, "done", "removed")
            )
        elif name not in other or other[name].hash != wanted[name].hash:
            new = (
                row for row in own if load_version_allocations(row.version_id)[name].hash == wanted[name].hash
            )
            replacements.append(
                _build_replacement_progress(
                    name, max(new, key=lambda row: (row.current, row.round), default=None)
                )
            )
    replacements.sort(key=lambda replacement: replacement.state == "done")
    return UpdateProgress(
        entry,
        True,
        replacements[:STEPS_SHOWN],
        len(replacements),
        sum(replacement.state == "done" for replacement in replacements),
    )


def _build_replacement_progress(name: str, row: Allocation | None) -> ReplacementProgress:
    if row is None:
        return ReplacementProgress(name, "waiting", "for its turn")
    if row.status == Allocation.Status.FAILED:
        return ReplacementProgress(name, "failed", row.why)
    if row.current and (row.up_at or row.status == Allocation.Status.COMPLETED):
        return ReplacementProgress(name, "done")
    if row.desired in (Desired.HOLD, Desired.STANDBY):
        return ReplacementProgress(name, "waiting" if row.prepared_at else "starting", row.awaits)
    beside = "" if row.current else "beside the one that serves"
    return ReplacementProgress(name, "starting", row.restart_why or row.progress or beside)
