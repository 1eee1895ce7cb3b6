"""The course of an update as a whole: it goes back, pauses or ends."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts, Uncommitted, Unplaced
from deployments.engine.plan import Action, Conclude, GoBack, OnUpdate, Pause, Widen
from deployments.engine.rules import placing, turns, wording
from deployments.engine.rules.retiring import may_move
from deployments.engine.subjects import Instance, Move, Update
from deployments.rules.reasons import Line, not_placed
from deployments.rules.states import GOING_BACK, AllocationStatus, Desired, TransferState, UpdateState
from deployments.spec.ensemble.model import PAUSE
from node.pages.rules.formats import format_time_span


def judge(facts: Facts, now: datetime) -> Iterator[Action]:
    """Give an update up if one of its instances fails, has no place, or takes too long."""
    if (update := facts.update) is None:
        return
    bids = None if _unanswered(facts, update, now) else facts.bidding
    if update.move is not None and (verdict := _judge_move(facts, update, update.move)):
        yield verdict
        return
    if update.move and update.back and (facts.missing or update.move.copying is not TransferState.DONE):
        return  # it waits for the newest data, however long that takes
    if isinstance(bids, Unplaced) and not placing.former_homes(facts).keys().isdisjoint(bids.nodes):
        yield Widen(f"{', '.join(bids.nodes)} cannot be placed where it ran")
        return
    if update.state is UpdateState.HALTED:
        return
    # An instance that a node or site has lost, or has not committed, is placed again.
    tried = (one for one in facts.on_trial if one.desired is not Desired.HOLD and not may_move(one))
    if failed := [one for one in tried if turns.has_failed(facts, one) and not turns.tolerated(facts, one)]:
        ended = [one for one in failed if one.status is AllocationStatus.FAILED]
        yield _give_up(
            facts, update, wording.unfit(failed[0]), wording.failure_lines(facts, ended), failed[0]
        )
    elif update.state is not UpdateState.PAUSED and now > _deadline(facts, update, now):
        unready = [one for one in facts.on_trial if not one.up]
        lines = tuple(wording.unready_line(facts, one, update.patience_s) for one in unready)
        why = lines[0]["message"] if lines else facts.reason or "it has made no progress"
        if update.move and update.move.copying is not TransferState.DONE:
            why, lines = f"the volumes were not copied ({update.move.trouble or 'no progress'})", ()
        begun = next((one for one in unready if not one.new), None)
        yield _give_up(
            facts, update, f"not ready within {format_time_span(update.patience_s)}: {why}", lines, begun
        )
    elif isinstance(bids, Unplaced) and update.state is UpdateState.ROLLING:
        yield _give_up(facts, update, not_placed(bids.nodes, bids.lines), bids.lines, None)
    elif isinstance(bids, Uncommitted) and bids.final and not update.back:
        yield _give_up(facts, update, f"commit refused: {bids.detail}", bids.lines, None)


def _unanswered(facts: Facts, update: Update, now: datetime) -> bool:
    """Say whether a round has failed only because the site that it needs was silent, which may restart just now.

    A move that has begun to copy waits for as long as its deadline allows: its copies go on where they were cut off.
    So does every update for a site that is only late, and for guests that make way.
    """
    if not isinstance(facts.bidding, Unplaced):
        return False
    checks = {one["check"] for one in facts.bidding.lines}
    copying = update.move is not None and update.move.copied_at is not None and not update.back
    patient = copying or now < update.changed_at + timedelta(seconds=NUMBERS.update_silence_s)
    return bool(facts.bidding.late or facts.bidding.eviction_s) or (
        patient and checks - {"peer", "volume"} == {"answer"}
    )


def _judge_move(facts: Facts, update: Update, move: Move) -> OnUpdate | None:
    if not update.back and move.copying is TransferState.FAILED:
        return GoBack(move.trouble, UpdateState.UNDOING)
    if update.back and isinstance(facts.bidding, Unplaced) and not move.ran_elsewhere:
        # The data is at home, and says where it runs.
        return Conclude(update.reason, GOING_BACK[update.state])
    return None


def _deadline(facts: Facts, update: Update, now: datetime) -> datetime:
    """Return until when the next instance has to be up. Each one that is gives the others time again."""
    moments = [now if facts.recoveries or facts.due_checkpoints else update.changed_at]
    if (move := update.move) is not None:
        copied = move.copying in (TransferState.CAUGHT_UP, TransferState.DONE)
        waits_for_task = copied and turns.copying(facts)
        moments.append(now if waits_for_task else move.copied_at or update.changed_at)
    for one in facts.on_trial:
        if one.up and one.up_at is not None:
            policy = facts.policy(one.name)
            moments.append(one.up_at + timedelta(seconds=max(policy.delay_s, policy.monitor_s)))
    drain_s = max((wanted.spec.drain_s for wanted in update.other.values()), default=0.0)
    return max(moments) + timedelta(seconds=update.patience_s + drain_s)


def _give_up(
    facts: Facts, update: Update, why: str, lines: tuple[Line, ...], failed: Instance | None
) -> OnUpdate:
    if update.back:
        return Conclude(f"{update.reason}; going back has failed, too: {why}", GOING_BACK[update.state])
    if failed is not None and update.move is None and facts.policy(failed.name).failure_action == PAUSE:
        return Pause(why, UpdateState.HALTED, lines, failed)
    return GoBack(why, UpdateState.UNDOING, lines, failed)


def conclude(facts: Facts, now: datetime) -> Iterator[Action]:
    """End an update whose instances all work, or pause it after its canaries."""
    update = facts.update
    if update is None or update.state in (UpdateState.PAUSED, UpdateState.HALTED):
        return
    if not turns.through(facts, now):
        return
    if update.back:
        yield Conclude(update.reason, GOING_BACK[update.state])
    elif update.canary:
        yield Pause("its canaries are up", UpdateState.PAUSED)
    elif failed := _left_at_origin(facts):
        why = f"nothing is left to move: {wording.unfit(failed)}"
        yield GoBack(why, UpdateState.UNDOING)
        yield Conclude(why, UpdateState.UNDONE)
    else:
        yield Conclude("", UpdateState.DONE)


def _left_at_origin(facts: Facts) -> Instance | None:
    """Return an instance that has failed before its turn, if a move has brought nothing to another machine."""
    if (move := facts.move) is None or facts.on_trial:
        return None
    there = (one for one in facts.current.values() if one.node in move.origins)
    return next((one for one in there if one.status is AllocationStatus.FAILED), None)


def abandon(facts: Facts, now: datetime) -> Iterator[Action]:
    """End the update of a deployment that stops. It starts again with the version that was up last."""
    if (update := facts.update) is None:
        return
    if update.back:
        yield Conclude(update.reason, GOING_BACK[update.state])
    else:
        why = facts.failure or "the deployment was stopped"
        yield GoBack(why, UpdateState.CANCELLING)
        yield Conclude(why, UpdateState.CANCELLED)
