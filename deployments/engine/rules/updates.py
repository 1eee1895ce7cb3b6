"""The course of an update as a whole: it goes back, pauses or ends."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import CommitRefused, DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, FinishUpdate, PauseUpdate, RollBack, UpdateAction, WidenPlacement
from deployments.engine.rules import placement, rollout, wording
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance, MoveFacts, UpdateFacts
from deployments.rules.reasons import ReasonLine, describe_placement_failure
from deployments.rules.states import ROLLBACK_STATES, AllocationStatus, Desired, TransferState, UpdateState
from deployments.spec.ensemble.model import PAUSE
from node.pages.rules.formats import format_time_span


def abort_failing_update(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Give an update up if one of its instances fails, has no place, or takes too long."""
    if (update := facts.update) is None:
        return
    bids = None if _should_retry_round(facts, update, now) else facts.bidding
    if update.move is not None and (verdict := _judge_move(facts, update, update.move)):
        yield verdict
        return
    if update.move and update.back and (facts.missing or update.move.copying is not TransferState.DONE):
        return  # it waits for the newest data, however long that takes
    if isinstance(bids, RoundFailed) and not placement.map_former_machines(facts).keys().isdisjoint(
        bids.nodes
    ):
        yield WidenPlacement(f"{', '.join(bids.nodes)} cannot be placed where it ran")
        return
    if update.state is UpdateState.HALTED:
        return
    # An instance that a node or site has lost, or has not committed, is placed again.
    tried = (
        instance
        for instance in facts.on_trial
        if instance.desired is not Desired.HOLD and not can_relocate(instance)
    )
    if failed := [
        instance
        for instance in tried
        if rollout.has_failed(facts, instance) and not rollout.is_failure_tolerated(facts, instance)
    ]:
        ended = [instance for instance in failed if instance.status is AllocationStatus.FAILED]
        yield _build_abort_action(
            facts,
            update,
            wording.describe_trial_failure(failed[0]),
            wording.build_failure_reasons(facts, ended),
            failed[0],
        )
    elif update.state is not UpdateState.PAUSED and now > _compute_progress_deadline(facts, update, now):
        unready = [instance for instance in facts.on_trial if not instance.up]
        lines = tuple(
            wording.build_unready_reason(facts, instance, update.patience_s) for instance in unready
        )
        reason = lines[0]["message"] if lines else facts.reason or "it has made no progress"
        if update.move and update.move.copying is not TransferState.DONE:
            reason, lines = f"the volumes were not copied ({update.move.trouble or 'no progress'})", ()
        begun = next((instance for instance in unready if not instance.new), None)
        yield _build_abort_action(
            facts, update, f"not ready within {format_time_span(update.patience_s)}: {reason}", lines, begun
        )
    elif isinstance(bids, RoundFailed) and update.state is UpdateState.ROLLING:
        yield _build_abort_action(
            facts, update, describe_placement_failure(bids.nodes, bids.lines), bids.lines, None
        )
    elif isinstance(bids, CommitRefused) and bids.final and not update.back:
        yield _build_abort_action(facts, update, f"commit refused: {bids.detail}", bids.lines, None)


def _should_retry_round(facts: DeploymentFacts, update: UpdateFacts, now: datetime) -> bool:
    """Say whether a round has failed only because the site that it needs was silent, which may restart just now.

    A move that has begun to copy waits for as long as its deadline allows: its copies go on where they were cut off.
    So does every update for a site that is only late, and for guests that make way.
    """
    if not isinstance(facts.bidding, RoundFailed):
        return False
    checks = {line["check"] for line in facts.bidding.lines}
    copying = update.move is not None and update.move.copied_at is not None and not update.back
    within_grace = copying or now < update.changed_at + timedelta(seconds=NUMBERS.update_silence_s)
    return bool(facts.bidding.late or facts.bidding.eviction_s) or (
        within_grace and checks - {"peer", "volume"} == {"answer"}
    )


def _judge_move(facts: DeploymentFacts, update: UpdateFacts, move: MoveFacts) -> UpdateAction | None:
    if not update.back and move.copying is TransferState.FAILED:
        return RollBack(move.trouble, UpdateState.UNDOING)
    if update.back and isinstance(facts.bidding, RoundFailed) and not move.ran_elsewhere:
        # The data is at home, and says where it runs.
        return FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    return None


def _compute_progress_deadline(facts: DeploymentFacts, update: UpdateFacts, now: datetime) -> datetime:
    """Return until when the next instance has to be up. Each one that is gives the others time again."""
    moments = [now if facts.recoveries or facts.due_checkpoints else update.changed_at]
    if (move := update.move) is not None:
        copied = move.copying in (TransferState.CAUGHT_UP, TransferState.DONE)
        waits_for_task = copied and rollout.is_move_waiting(facts)
        moments.append(now if waits_for_task else move.copied_at or update.changed_at)
    for instance in facts.on_trial:
        if instance.up and instance.up_at is not None:
            policy = facts.resolve_update_policy(instance.name)
            moments.append(instance.up_at + timedelta(seconds=max(policy.delay_s, policy.monitor_s)))
    drain_s = max((wanted.spec.drain_s for wanted in update.other.values()), default=0.0)
    return max(moments) + timedelta(seconds=update.patience_s + drain_s)


def _build_abort_action(
    facts: DeploymentFacts,
    update: UpdateFacts,
    reason: str,
    lines: tuple[ReasonLine, ...],
    failed: Instance | None,
) -> UpdateAction:
    if update.back:
        return FinishUpdate(
            f"{update.reason}; going back has failed, too: {reason}", ROLLBACK_STATES[update.state]
        )
    if (
        failed is not None
        and update.move is None
        and facts.resolve_update_policy(failed.name).failure_action == PAUSE
    ):
        return PauseUpdate(reason, UpdateState.HALTED, lines, failed)
    return RollBack(reason, UpdateState.UNDOING, lines, failed)


def finish_or_pause_update(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """End an update whose instances all work, or pause it after its canaries."""
    update = facts.update
    if update is None or update.state in (UpdateState.PAUSED, UpdateState.HALTED):
        return
    if not rollout.is_rollout_complete(facts, now):
        return
    if update.back:
        yield FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    elif update.canary:
        yield PauseUpdate("its canaries are up", UpdateState.PAUSED)
    elif failed := _find_failure_at_origin(facts):
        reason = f"nothing is left to move: {wording.describe_trial_failure(failed)}"
        yield RollBack(reason, UpdateState.UNDOING)
        yield FinishUpdate(reason, UpdateState.UNDONE)
    else:
        yield FinishUpdate("", UpdateState.DONE)


def _find_failure_at_origin(facts: DeploymentFacts) -> Instance | None:
    """Return an instance that has failed before its turn, if a move has brought nothing to another machine."""
    if (move := facts.move) is None or facts.on_trial:
        return None
    at_origin = (instance for instance in facts.current.values() if instance.node in move.origins)
    return next((instance for instance in at_origin if instance.status is AllocationStatus.FAILED), None)


def cancel_update_on_stop(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """End the update of a deployment that stops. It starts again with the version that was up last."""
    if (update := facts.update) is None:
        return
    if update.back:
        yield FinishUpdate(update.reason, ROLLBACK_STATES[update.state])
    else:
        reason = facts.failure or "the deployment was stopped"
        yield RollBack(reason, UpdateState.CANCELLING)
        yield FinishUpdate(reason, UpdateState.CANCELLED)
