"""Decides when an update rolls back, pauses or finishes, and moves ensemble nodes to other machines.

A move is an update in which instances are outdated because of their machine. The volumes are copied while the old
instances run. Then those stop, the remaining changes are copied, and the new instances start.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import PlainText, Statement
from deployments.engine.facts import CommitRefused, DeploymentFacts, RoundFailed
from deployments.engine.plan import (
    Abandon,
    Action,
    CopyVolumes,
    FinishUpdate,
    FinishVolumeCopy,
    PauseUpdate,
    RollBack,
    StartMove,
    UpdateAction,
    WidenPlacement,
)
from deployments.engine.rules import placement, rollout, wording
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance, MoveFacts, UpdateFacts
from deployments.ensemble.model import PAUSE, AllocationType
from deployments.rules.failures import Cause
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import (
    ROLLBACK_STATES,
    AllocationStatus,
    Desired,
    Interruption,
    TransferState,
    UpdateState,
)
from deployments.statements.absences import MayRunTwice
from deployments.statements.placement import (
    FailedCheck,
    FormerMachineRefuses,
    ReservationRefused,
    build_placement_failure,
)
from deployments.statements.steps import ReadyToCopyVolumes, VolumesUnused
from deployments.statements.updates import (
    CanariesUp,
    NothingLeftToMove,
    RollbackFailed,
    StoppedDuringUpdate,
    UpdateTimedOut,
    VolumesNotCopied,
)


def abort_failing_update(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Abort an update if one of its instances fails, cannot be placed, or misses the progress deadline."""
    if (update := facts.update) is None:
        return
    bidding = None if _should_retry_round(facts, update, now) else facts.bidding
    if update.move is not None and (move_action := _check_move_failure(facts, update, update.move)):
        yield move_action
        return
    if update.move and update.back and (facts.missing or update.move.copying is not TransferState.DONE):
        return  # the rollback of a move has no deadline, because it needs the newest data
    # Checked before the failures below: if the former machine refuses, other machines get a round first.
    if isinstance(bidding, RoundFailed):
        former_machines = placement.map_former_machines(facts)
        if any(node in former_machines for node in bidding.nodes):
            yield WidenPlacement(FormerMachineRefuses(bidding.nodes))
            return
    if update.state is UpdateState.HALTED:
        return
    # An instance that a node or site has lost, or has not committed, is placed again.
    candidates = (
        instance
        for instance in facts.on_trial
        if instance.desired is not Desired.HOLD and not can_relocate(instance)
    )
    failed = [
        instance
        for instance in candidates
        if rollout.has_failed(facts, instance) and not rollout.is_failure_tolerated(facts, instance)
    ]
    if failed:
        ended = [instance for instance in failed if instance.status is AllocationStatus.FAILED]
        yield _build_abort_action(
            facts,
            update,
            wording.explain_trial_failure(failed[0]),
            wording.build_failure_reasons(facts, ended),
            failed[0],
        )
    elif update.state is not UpdateState.PAUSED and now > _compute_progress_deadline(facts, update, now):
        yield _build_timeout_action(facts, update)
    elif isinstance(bidding, RoundFailed) and update.state is UpdateState.ROLLING:
        yield _build_abort_action(
            facts, update, build_placement_failure(bidding.nodes, bidding.lines), bidding.lines, None
        )
    elif isinstance(bidding, CommitRefused) and bidding.final and not update.back:
        yield _build_abort_action(facts, update, ReservationRefused(bidding.detail), bidding.lines, None)


def _build_timeout_action(facts: DeploymentFacts, update: UpdateFacts) -> UpdateAction:
    """Return the action that aborts an update at its progress deadline."""
    unready = [instance for instance in facts.on_trial if not instance.up]
    lines = tuple(wording.build_unready_reason(facts, instance, update.patience_s) for instance in unready)
    obstacle = facts.reason
    if update.move and update.move.copying is not TransferState.DONE:
        obstacle, lines = VolumesNotCopied(update.move.trouble), ()
    elif stuck := [job for job in facts.due_checkpoints.values() if job.checkpoint_problem]:
        obstacle, lines = PlainText(stuck[0].checkpoint_problem), ()
    elif lines:
        obstacle = FailedCheck(lines[0]["check"], lines[0]["message"])
    reason = UpdateTimedOut(update.patience_s, obstacle)
    first_dispatched = next((instance for instance in unready if not instance.new), None)
    return _build_abort_action(facts, update, reason, lines, first_dispatched)


def _should_retry_round(facts: DeploymentFacts, update: UpdateFacts, now: datetime) -> bool:
    """Return whether a bidding round has failed for a temporary cause, which must not abort the update."""
    if not isinstance(facts.bidding, RoundFailed):
        return False
    if facts.bidding.late or facts.bidding.eviction_s:
        return True  # a bid is late, or guests are being evicted to free capacity
    # "peer" and "volume" come from machines that could never have taken it.
    checks = {line["check"] for line in facts.bidding.lines} - {"peer", "volume"}
    if checks != {"answer"}:
        return False
    # The required site is silent, and may be restarting. A move that has started copying waits until its deadline,
    # because its transfers resume where they were interrupted.
    copying = update.move is not None and update.move.copied_at is not None and not update.back
    return copying or now < update.changed_at + timedelta(seconds=NUMBERS.update_silence_s)


def _check_move_failure(facts: DeploymentFacts, update: UpdateFacts, move: MoveFacts) -> UpdateAction | None:
    if not update.back and move.copying is TransferState.FAILED:
        return RollBack(PlainText(move.trouble) if move.trouble else None, UpdateState.UNDOING)
    if update.back and isinstance(facts.bidding, RoundFailed) and not move.ran_elsewhere:
        # The newest data is still on the original machine, so ordinary placement will choose that machine.
        return FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    return None


def _compute_progress_deadline(facts: DeploymentFacts, update: UpdateFacts, now: datetime) -> datetime:
    """Return the time by which the next instance must be up. Any progress extends the deadline."""
    # Using `now` suspends the deadline while the update waits for a restore, a checkpoint or a task.
    progress_times = [now if facts.recoveries or facts.transfers_results else update.changed_at]
    if (move := update.move) is not None:
        copied = move.copying in (TransferState.CAUGHT_UP, TransferState.DONE)
        waits_for_task = copied and rollout.is_move_waiting(facts)
        if waits_for_task:
            progress_times.append(now)
        else:
            progress_times.append(move.copied_at or update.changed_at)
    for instance in facts.on_trial:
        if instance.up and instance.up_at is not None:
            policy = facts.resolve_update_policy(instance.name)
            progress_times.append(instance.up_at + timedelta(seconds=max(policy.delay_s, policy.monitor_s)))
    drain_s = max((desired.spec.drain_s for desired in update.other.values()), default=0.0)
    return max(progress_times) + timedelta(seconds=update.patience_s + drain_s)


def _build_abort_action(
    facts: DeploymentFacts,
    update: UpdateFacts,
    reason: Statement,
    lines: tuple[ReasonLine, ...],
    failed: Instance | None,
) -> UpdateAction:
    if update.back:
        return FinishUpdate(RollbackFailed(update.reason, reason), ROLLBACK_STATES[update.state])
    if _has_given_up_origin(facts):
        return FinishUpdate(reason, UpdateState.DONE)  # going back would wait for the offline machine again
    if (
        failed is not None
        and update.move is None
        and facts.resolve_update_policy(failed.name).failure_action == PAUSE
    ):
        return PauseUpdate(reason, UpdateState.HALTED, lines, failed)
    return RollBack(reason, UpdateState.UNDOING, lines, failed)


def _has_given_up_origin(facts: DeploymentFacts) -> bool:
    if facts.move is None or not facts.move.from_copy:
        return False
    return facts.move.ran_elsewhere or any(job.cause == Cause.ABANDONED for job in facts.current.values())


def finish_or_pause_update(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Finish an update whose instances are all up, or pause it after its canaries."""
    update = facts.update
    if update is None or update.state in (UpdateState.PAUSED, UpdateState.HALTED):
        return
    if not rollout.is_rollout_complete(facts, now):
        return
    if update.back:
        yield FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    elif update.canary:
        yield PauseUpdate(CanariesUp(), UpdateState.PAUSED)
    elif failed := _find_failure_at_origin(facts):
        reason = NothingLeftToMove(wording.explain_trial_failure(failed))
        yield RollBack(reason, UpdateState.UNDOING)
        yield FinishUpdate(reason, UpdateState.UNDONE)
    else:
        yield FinishUpdate(None, UpdateState.DONE)


def _find_failure_at_origin(facts: DeploymentFacts) -> Instance | None:
    """Return an instance that failed on its original machine, if a move has no new instances."""
    if (move := facts.move) is None or facts.on_trial:
        return None
    at_origin = (instance for instance in facts.current.values() if instance.node in move.origins)
    return next((instance for instance in at_origin if instance.status is AllocationStatus.FAILED), None)


def cancel_update_on_stop(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Cancel the update of a stopping deployment, so that a later start uses the last working version."""
    if (update := facts.update) is None:
        return
    if update.back:
        yield FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    else:
        reason = facts.failure or StoppedDuringUpdate()
        yield RollBack(reason, UpdateState.CANCELLING)
        yield FinishUpdate(reason, UpdateState.CANCELLED)


def start_move_on_notice(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Move ensemble nodes off machines that are about to be reclaimed, unless that would lose files."""
    leave_reason = [instance for instance in facts.current.values() if _has_to_leave(facts, instance)]
    if not leave_reason or facts.update is not None or facts.running_at is None:
        return
    if facts.moved_at is not None and now < facts.moved_at + timedelta(seconds=NUMBERS.move_again_s):
        return
    leaving = [instance for instance in leave_reason if _should_move(facts, instance)]
    if leaving:
        first = leaving[0]
        reason = PlainText(first.notice) if first.notice else wording.explain_reclaim(first.machine)
        yield StartMove(reason, {instance.node: instance.machine for instance in leaving})


def _should_move(facts: DeploymentFacts, instance: Instance) -> bool:
    if facts.is_outdated(instance) or facts.version[instance.name].pinned:
        return False
    if instance.bound_to_machine and not instance.machine.moves_services:
        return False  # it would lose the files of its container
    spec = facts.version[instance.name].spec
    # A task without volumes gains nothing by leaving early.
    return spec.type == AllocationType.SERVICE or bool(spec.volumes)


def _has_to_leave(facts: DeploymentFacts, instance: Instance) -> bool:
    if instance.notice and (instance.active or can_relocate(instance)):
        return True
    # Its volumes would tie it to the machine that has evicted it, however much capacity others have.
    stranded = (
        instance.interruption is Interruption.EVICTED and instance.name in facts.missing and instance.retired
    )
    can_be_given_up = instance.awaits_resume and not (instance.checkpoint_due or facts.is_outdated(instance))
    return (stranded or can_be_given_up) and bool(facts.version[instance.name].spec.volumes)


def abandon_offline_jobs(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let a move from the last copy go on without the end or the results of the jobs that it has retired."""
    if facts.move is None or not facts.move.from_copy:
        return
    for job in facts.current.values():
        is_awaited = job.checkpoint_due or job in facts.dispatched
        is_hopeless = job.checkpoint_problem or facts.find_absence(job)
        if job.retired and job.resume and job.cause != Cause.ABANDONED and is_awaited and is_hopeless:
            yield Abandon(MayRunTwice(job.machine.name), (job,))


def advance_volume_copy(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start copying the volumes once the new instances are prepared, and finish once the old ones have stopped."""
    if (move := facts.move) is None or facts.unprepared_nodes:
        return
    has_writers = any(facts.is_misplaced(instance) for instance in facts.dispatched)
    if move.copying is None:
        yield CopyVolumes(ReadyToCopyVolumes())
    elif move.copying in (TransferState.COPYING, TransferState.CAUGHT_UP) and not has_writers:
        yield FinishVolumeCopy(VolumesUnused())
