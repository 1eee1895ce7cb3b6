"""Finds a place for the allocations that have no instance: bids, then the commit, or else the queue."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import CommitRefused, DeploymentFacts, RoundFailed, RoundOpen, RoundWon
from deployments.engine.plan import Action, Commit, Enqueue, Explain, RequestBids
from deployments.engine.rules import earlier_releases, replica_groups
from deployments.engine.rules.parts import is_part_end_awaited
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import MachineFacts
from deployments.rules.reasons import ReasonLine, describe_reason, format_queue_reason
from deployments.rules.states import Desired, Status
from node.pages.rules.formats import format_count


def place_missing_allocations(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Take the next step towards a place for what is missing."""
    names = _list_placeable(facts, now)
    if not names:
        return
    homes = map_required_machines(facts, facts.list_ensemble_nodes(names))
    match facts.bidding:
        case None if _can_start_round(facts, now):
            yield RequestBids("they have no place", names, homes)
        case RoundOpen():
            yield RequestBids("the round is not decided", names, homes)
        case RoundWon(machines):
            won = {
                node: machine
                for node, machine in machines.items()
                if homes.get(node, machine).id == machine.id
            }
            if names := tuple(name for name in names if facts.version[name].node in won):
                # A commit either resumes instances or creates them. The others follow in the next round.
                names = tuple(name for name in names if name in facts.returning) or names
                yield Commit(_describe_winning_bids(won, facts.list_ensemble_nodes(names)), names, won)
        case CommitRefused(detail, lines):
            again = ", asking for bids again" if facts.launching else ""
            yield Explain(f"commit refused{again}: {detail}"[:1000], lines)
        case RoundFailed() if facts.launching:
            yield from _wait_for_capacity(facts, facts.bidding, now)
        case RoundFailed(nodes, lines):
            yield Explain(_describe_unplaced(facts, nodes, lines), lines)


def _describe_unplaced(facts: DeploymentFacts, nodes: Sequence[str], lines: Sequence[ReasonLine]) -> str:
    if paused := [name for name, instance in facts.returning.items() if instance.node in nodes]:
        reason = lines[0]["message"] if lines else "it does not bid"
        return f"{', '.join(paused)} is paused, and waits for its machine: {reason}"
    # Evicted work most likely gets its old machine again, so that machine's reason comes first.
    evicting = {instance.machine.name for instance in facts.current.values() if instance.interruption}
    lines = sorted(lines, key=lambda line: line["peer"] not in evicting)
    reason = describe_reason(lines[0]) if lines else "no node bid"
    return f"{', '.join(nodes)} cannot be placed now: {reason}"


def _list_placeable(facts: DeploymentFacts, now: datetime) -> tuple[str, ...]:
    """Return the missing allocations for which a round may begin.

    One round follows the other. It waits until retired instances have ended, because it may need their room.
    """
    if not facts.missing or any(instance.desired is Desired.HOLD for instance in facts.instances):
        return ()
    answering = (part for part in facts.parts.values() if not (part.lost_at or part.tries or part.refusal))
    if any(is_part_end_awaited(part, now) for part in answering):
        return ()
    leaving = {instance.node for instance in facts.list_in_phase(Phase.RETIRING) if instance.current}
    leaving |= {instance.node for instance in facts.paused.values() if instance.live}
    if facts.move is None:  # a move needs its target first
        leaving |= {instance.node for instance in facts.due_checkpoints.values() if instance.retired}
    if leaving and facts.launching:
        return ()
    waiting = replica_groups.list_unplaceable_replicas(facts, leaving, now)
    return tuple(
        name for name in facts.missing if facts.version[name].node not in leaving and name not in waiting
    )


def map_required_machines(facts: DeploymentFacts, nodes: tuple[str, ...]) -> dict[str, MachineFacts]:
    """Return the only machine that is asked for each of these ensemble nodes, where there is one."""
    return {
        node: machine
        for node, machine in (map_former_machines(facts) | _map_current_machines(facts)).items()
        if node in nodes
    }


def _map_current_machines(facts: DeploymentFacts) -> dict[str, MachineFacts]:
    """Return the machine of each ensemble node with allocations that stay, or have their new instance already."""
    placed = (*facts.paused.values(), *facts.active)
    homes = {instance.node: instance.machine for instance in placed if not facts.is_outdated(instance)}
    return {**homes, **facts.held_back_machines}


def map_former_machines(facts: DeploymentFacts) -> dict[str, MachineFacts]:
    """Return where the ensemble nodes ran that ask their machine first, to keep their addresses and volumes.

    Those are the ones that an update replaces as a whole, and otherwise those with a standby to fall back on.
    """
    update, origins = facts.update, facts.move.origins if facts.move else {}
    if update is None:
        same, homes = set(facts.covered), {}
    elif update.anywhere:
        return {}
    else:
        places = {wanted.node: wanted.place for wanted in update.other.values()}
        free = (
            desired for desired in facts.version.values() if not (desired.pinned or desired.node in origins)
        )
        same = {desired.node for desired in free if places.get(desired.node) == desired.place}
        homes = dict(origins) if update.back else {}
    last = sorted(facts.current.values(), key=lambda instance: instance.round)
    latest = {instance.node: instance.machine for instance in last if instance.node in same}
    # A standby has taken over without an allocation that was stopped. The place of its volumes decides then.
    mounting = (
        instance for instance in last if (wanted := facts.version.get(instance.name)) and wanted.spec.volumes
    )
    apart = {
        instance.node
        for instance in mounting
        if latest.get(instance.node, instance.machine).id != instance.machine.id
    }
    homes |= {node: machine for node, machine in latest.items() if node not in apart}
    staying = _map_current_machines(facts)
    return {node: machine for node, machine in homes.items() if node not in staying}


def choose_nodes_to_ask(facts: DeploymentFacts, nodes: Sequence[str]) -> list[str]:
    """Return the ensemble nodes of the next round. A round is all or nothing, so paused machines take turns."""
    awaited_machines = {instance.node: instance.machine.id for instance in facts.returning.values()}
    machines = list(dict.fromkeys(awaited_machines.get(node) for node in nodes))
    machine = machines[facts.round % len(machines)]
    return [node for node in nodes if awaited_machines.get(node) == machine]


def _can_start_round(facts: DeploymentFacts, now: datetime) -> bool:
    """Say whether the next round may begin. The queue has a pace of its own."""
    if facts.asked_at is None:
        return True
    if facts.launching:
        at_once = facts.queue_wanted or facts.round < NUMBERS.rounds_unpaused
        return at_once or now >= facts.asked_at + timedelta(seconds=NUMBERS.round_pause_s)
    since = facts.update.changed_at if facts.update else facts.changed_at
    return facts.status is not Status.UPDATING or has_backoff_elapsed(facts, since, now)


def has_backoff_elapsed(facts: DeploymentFacts, since: datetime, now: datetime) -> bool:
    """Say whether the pause after a round is over. It grows from `since` on, as a machine may be away for hours."""
    if facts.asked_at is None or facts.asked_at <= since:
        return True
    tenth = min((now - since).total_seconds() / 10, NUMBERS.queue_ask_again_max_s)
    return now >= facts.asked_at + timedelta(seconds=max(NUMBERS.replace_pause_s, tenth))


def _describe_winning_bids(machines: dict[str, MachineFacts], nodes: tuple[str, ...]) -> str:
    names = sorted({machines[node].name for node in nodes})
    return f"{', '.join(names)} {'bids' if len(names) == 1 else 'bid'} for {format_count(len(nodes), 'node')}"


def _wait_for_capacity(facts: DeploymentFacts, unplaced: RoundFailed, now: datetime) -> Iterator[Action]:
    if (action := find_enqueue_action(facts, unplaced, now)) is None:
        if awaits_late_bids(facts, unplaced, now):
            yield Explain(f"waiting for the bid of {', '.join(unplaced.late)}", unplaced.lines)
        return
    yield from earlier_releases.stop_blocking_predecessors(facts, unplaced)
    yield action


def awaits_late_bids(facts: DeploymentFacts, unplaced: RoundFailed, now: datetime) -> bool:
    """Say whether a launch waits for a site that is late. That is no refusal, so only the deadline ends the wait."""
    return bool(unplaced.late) and not has_queue_timed_out(facts, now)


def find_enqueue_action(facts: DeploymentFacts, unplaced: RoundFailed, now: datetime) -> Enqueue | None:
    """Return how a launch without a place waits; None if it does not."""
    if has_queue_timed_out(facts, now):
        return None
    reason = format_queue_reason(unplaced.lines)
    if unplaced.outage:
        return Enqueue(reason, unplaced.lines, NUMBERS.executor_outage_s)
    if unplaced.may_wait and (facts.queue_wanted or facts.queued):
        return Enqueue(reason, unplaced.lines)
    if unplaced.eviction_s:
        return Enqueue(reason, unplaced.lines, unplaced.eviction_s)
    if unplaced.may_wait and earlier_releases.cannot_borrow_capacity(facts):
        return Enqueue(reason, unplaced.lines, NUMBERS.queue_wait_s)
    return None


def has_queue_timed_out(facts: DeploymentFacts, now: datetime) -> bool:
    """Say whether the deployment's time in the queue is over."""
    return facts.queue_until is not None and now > facts.queue_until
