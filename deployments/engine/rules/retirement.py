"""The causes for which an orchestrator retires instances. `placement` then finds what is missing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from deployments.engine.facts import DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, AllowQueueing, Drop, Explain, Retire
from deployments.engine.rules import earlier_releases, rollout, wording
from deployments.engine.rules.batches import group_instances, retire_or_discard
from deployments.engine.rules.phases import BESIDE, NEW, Phase
from deployments.engine.subjects import Instance
from deployments.rules.events import News
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired, Interruption
from deployments.storage.recovery.rules import is_node_lease_expired


def can_relocate(instance: Instance) -> bool:
    """Say whether an instance has ended because of its place, and may get another one."""
    ended_unasked = instance.phase in (Phase.ABORTED, Phase.ENDED_BESIDE, Phase.ENDED)
    if not ended_unasked or instance.status is not AllocationStatus.FAILED:
        return False
    if instance.cause == Cause.GPU_FAILED:
        return True
    if not instance.site:
        return instance.cause == Cause.NODE_LOST  # nothing else is written off on a node of this site
    return instance.cause in (Cause.LEASE_OVER, Cause.EVICTED) or (
        instance.leased and instance.cause in (Cause.NODE_LOST, Cause.STOPPED_THERE, Cause.REFUSED)
    )


def choose_displacement_news(retired: Iterable[Instance]) -> News | None:
    """Return the news for their owner if instances that should run are retired because of their place."""
    for instance in retired:
        if instance.current and instance.desired is Desired.RUN:
            if (
                instance.machine.reclaimed
                or instance.cause == Cause.EVICTED
                or (instance.notice and can_relocate(instance))
            ):
                return News.EVICTED
            if can_relocate(instance):
                return News.GPU_FAILED if instance.cause == Cause.GPU_FAILED else News.DISPLACED
    return None


def undo_refused_round(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Undo a round whose commit has failed anywhere: it is all or none."""
    held = tuple(instance for instance in facts.instances if instance.desired is Desired.HOLD)
    refused = earlier_releases.list_refused_instances(facts)
    failed = [instance for instance in held if not instance.live] + list(refused)
    if not failed:
        return
    parts = [facts.parts[site] for site in dict.fromkeys(instance.site for instance in failed) if site]
    host_names = ", ".join(part.name for part in parts) or failed[0].machine.name
    reason = "; ".join(filter(None, (part.refusal for part in parts))) or failed[0].detail
    again = f", asking for bids again without {host_names}" if facts.launching else ""
    text = f"commit refused{again}: {host_names}: {reason}"[:1000]
    yield Explain(text, tuple(line for part in parts for line in part.refusal_lines))
    others = (
        instance for instance in facts.instances if facts.launching and instance.round == failed[0].round
    )
    yield from retire_or_discard(
        text, {instance.key: instance for instance in (*held, *refused, *others)}.values()
    )


def retry_broken_launch(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Place a whole launch again if it has lost an instance: the others were given its address."""
    if not facts.launching:
        return
    launched = [
        instance for instance in facts.instances if instance.round == facts.round and not instance.retired
    ]
    lost = (_name_lost_place(facts, instance) for instance in launched if can_relocate(instance))
    host_names = ", ".join(dict.fromkeys(lost))
    if launched and (
        reason := f"{host_names} was lost before all of it ran" if host_names else facts.stalled
    ):
        if evictions := [instance.detail for instance in launched if instance.cause == Cause.EVICTED]:
            reason = evictions[0]
            yield AllowQueueing(reason)
        yield Explain(f"asking for bids again: {reason}")
        yield from retire_or_discard(reason, launched)


def _name_lost_place(facts: DeploymentFacts, instance: Instance) -> str:
    place = wording.format_host_name(facts, instance)
    return f"a GPU of {place}" if instance.cause == Cause.GPU_FAILED else place


def retire_evicted(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Give a machine back to its owners. They do not wait until its guests have another place."""
    if not facts.launching:
        guests = (
            instance
            for instance in facts.active
            if instance.machine.reclaimed and instance.phase is not Phase.HELD
        )
        for machine, instances in group_instances(guests, lambda instance: instance.machine).items():
            yield Retire(wording.describe_reclaim(machine), instances, Interruption.EVICTED)


def retire_displaced(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire what has ended because of its place, once nothing else of its ensemble node runs there."""
    movable = [instance for instance in facts.instances if can_relocate(instance)]
    busy = {(instance.node, instance.machine.id) for instance in facts.active}
    gone = (
        instance
        for instance in movable
        # The neighbours of a faulty card keep running, and its holder gets another card beside them.
        if not instance.current
        or instance.cause == Cause.GPU_FAILED
        or (instance.node, instance.machine.id) not in busy
    )
    for reason, instances in group_instances(gone, lambda instance: instance.detail).items():
        yield Retire(reason, instances)


def retire_unresumable(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire an ended instance that somebody starts again, if it cannot do so where it was."""
    resuming = facts.list_in_phase(Phase.RESUMING)
    if not resuming:
        return
    # An ensemble node is where it was placed last, also if that has ended or is lost: its volumes may have moved there.
    placed = (instance for instance in facts.current.values() if instance.attempt or not instance.retired)
    homes = {
        instance.node: instance.machine for instance in sorted(placed, key=lambda instance: instance.round)
    }

    def find_reason(instance: Instance) -> str:
        if facts.is_outdated(instance):
            return "the deployment has another version by now"
        if facts.predecessors:
            return "it has to be prepared while the former version runs"
        if homes.get(instance.node, instance.machine) != instance.machine:
            return f"the rest of {instance.node} has moved"
        wanted = facts.version[instance.name]
        # A machine that is only offboarded and stopped looks given up, too. It may return with a kept container.
        may_leave = instance.machine.removed or wanted.restores or not wanted.spec.workload.keep_container
        if instance.machine.given_up and may_leave:
            return f"its node {instance.machine.name} was given up"
        if wanted.restores and not instance.site:
            if is_node_lease_expired(instance.machine.lost_at, now):
                return f"its node {instance.machine.name} is lost"
            if not instance.begun:  # it may have stood by for a restore that was given up
                return f"it has never run on {instance.machine.name}"
        return earlier_releases.find_resume_obstacle(facts, instance)

    yield from (
        Retire(text, instances) for text, instances in group_instances(resuming, find_reason).items() if text
    )


def retire_crowded_out(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the waking instances whose machine does not bid, if they may have another one that has room.

    That costs the files of their containers. What has volumes, or restores, stays with its machine.
    """
    if not isinstance(facts.bidding, RoundFailed):
        return
    tied = {wanted.node for wanted in facts.version.values() if wanted.spec.volumes or wanted.restores}
    nodes = set(facts.bidding.elsewhere) - tied
    if leaving := tuple(instance for instance in facts.waking if instance.node in nodes and instance.fenced):
        yield Retire("its machine has no room for it", leaving)
        yield Explain("asking other machines")


def retire_superseded(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire new instances that are no longer needed."""
    staying = [
        instance
        for instance in facts.list_in_phase(Phase.BESIDE, Phase.SERVING, Phase.STOPPING)
        if not facts.is_outdated(instance)
    ]
    kept = facts.held_back_machines

    def find_reason(instance: Instance) -> str:
        before = facts.current.get(instance.name, instance)
        if facts.is_outdated(instance):
            return "the deployment has another version by now"
        if facts.update is None and (instance.phase in BESIDE or instance.name in facts.held_back):
            return "its update has ended"
        if instance.new and instance.name in facts.held_back:
            return "the update is paused"
        if instance.new and any(
            other.name in instance.in_way for other in staying if other.round < instance.round
        ):
            return "what it waits for stays by now"
        if instance.new and kept.get(instance.node, instance.machine).id != instance.machine.id:
            return f"the rest of {instance.node} stays on {kept[instance.node].name}"
        if instance.current:
            return ""
        if before is instance or before.retired:
            return "it could not be prepared" if instance.phase is Phase.ABORTED else ""
        if before.desired is Desired.STOP and not before.paused:
            return "somebody has stopped what it replaces"
        return "" if facts.is_outdated(before) else "the deployment has another version by now"

    for text, instances in group_instances(facts.list_in_phase(*NEW, *BESIDE), find_reason).items():
        if not text:
            continue
        # An allocation that never ran was not lost, so it is placed only when its turn comes.
        if never_started := tuple(
            instance for instance in instances if instance.current and instance.desired is Desired.STANDBY
        ):
            yield Drop(text, never_started)
        yield from retire_or_discard(
            text, (instance for instance in instances if instance not in never_started)
        )


def retire_blocking_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire what cannot run beside a new instance, once that is prepared and its turn has come."""
    if facts.move and facts.move.volumes and facts.unprepared_nodes:
        return  # all of it pauses together
    reasons: dict[Instance, str] = {}
    prepared = filter(facts.is_prepared, rollout.list_due_instances(facts, now))
    for node, successors in group_instances(prepared, lambda instance: instance.node).items():
        for instance, reason in _iter_node_blockers(facts, node, successors):
            reasons.setdefault(
                instance, "the new one is prepared" + (f", and {reason}" if facts.update and reason else "")
            )
    for text, instances in group_instances(
        (instance for instance in reasons if not instance.retired), reasons.__getitem__
    ).items():
        yield Retire(text, instances)


def _iter_node_blockers(
    facts: DeploymentFacts, node: str, successors: Iterable[Instance]
) -> Iterator[tuple[Instance, str]]:
    """Yield what has to end for the prepared successors of one ensemble node, each with the reason.

    An ensemble node leaves its machine as a whole. So only the predecessors themselves go before all of it is prepared.
    """
    leaves = node not in facts.unprepared_nodes
    for new in successors:
        for instance in rollout.list_blocking_instances(facts, new):
            elsewhere, neighbour = instance.machine.id != new.machine.id, instance.name != new.name
            if elsewhere and neighbour and not leaves:
                continue
            if neighbour and instance.name in new.in_way:
                yield instance, new.gap
            else:
                moves = "its ensemble node changes its machine" if elsewhere else ""
                yield instance, rollout.find_stop_first_reason(facts, new) or moves


def drop_removed_allocations(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Remove the allocations that the wanted version does not have. What works stays until that version does."""
    gone = [instance for instance in facts.current.values() if instance.name not in facts.version]
    if not gone:
        return
    # The instances that an update could not take back may still need them.
    rollout_done = (
        not facts.pausing
        and facts.held_back.isdisjoint(facts.version)
        and rollout.is_rollout_complete(facts, now)
    )
    if to_drop := tuple(instance for instance in gone if rollout_done or instance.retired):
        yield Drop("the version does not have it", to_drop)


def retire_left_behind(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let the ended instances of an ensemble node move with the others, unless somebody has stopped them."""
    if facts.update is not None:
        return  # a task that has completed runs again only if it has changed
    retired = (
        candidate for name in facts.missing if (candidate := facts.current.get(name)) and candidate.retired
    )
    moving = {candidate.node for candidate in retired if not facts.is_outdated(candidate)}
    moving -= {instance.node for instance in (*facts.active, *facts.paused.values())}
    if ended := tuple(
        candidate
        for candidate in facts.instances
        if candidate.node in moving and candidate.desired is Desired.RUN
    ):
        yield Retire("its ensemble node moves", ended)
