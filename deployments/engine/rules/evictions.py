"""Pauses evicted instances whose files cannot leave their machine. `placement` asks that machine until it takes them.

To all other rules, a paused instance is a stopped one: it keeps its place and its container.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, AllowQueueing, Evict, Retire
from deployments.engine.rules import wording
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.rules.events import News
from deployments.rules.failures import Cause, describe_cause
from deployments.rules.states import AllocationStatus, Interruption


def pause_evicted(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Pause the instances whose machine is taken back, on this site or by their provider, or whose GPU fails."""
    # An update needs a verdict on its new instances, so those are retired.
    on_trial = {instance.key for instance in facts.on_trial}
    evicted = group_instances(facts.instances, lambda instance: _find_eviction_reason(facts, instance))
    evicted.pop("", None)
    for reason, instances in evicted.items():
        if facts.launching and instances[0].cause == Cause.EVICTED:
            yield AllowQueueing(reason)
        waiting = group_instances(
            instances, lambda instance: instance.bound_to_machine and instance.key not in on_trial
        )
        for waits, alike in waiting.items():
            yield Evict(reason, alike) if waits else Retire(reason, alike)


def _find_eviction_reason(facts: DeploymentFacts, instance: Instance) -> str:
    if instance.phase is Phase.ENDED:
        # Other work may take the capacity between a provider's bid and the start.
        lost_its_turn = instance.evicted and instance.cause == Cause.REFUSED
        paused_there = instance.cause == Cause.EVICTED and instance.status is AllocationStatus.TERMINATED
        if lost_its_turn or paused_there:
            return instance.detail or wording.describe_reclaim(instance.machine)
        # Before its first run, it has no files that would keep it from another machine.
        has_run = instance.attempt > 1 or not facts.launching
        if instance.cause == Cause.GPU_FAILED and instance.bound_to_machine and has_run:
            return describe_cause(instance.cause, instance.detail)
    if instance.can_pause and instance.machine.reclaimed and not facts.launching:
        return wording.describe_reclaim(instance.machine)
    return ""


def choose_news(paused: Instance) -> News | None:
    """Return the news for the owner of a paused instance. One that has waited for this site continues at once."""
    if paused.interruption is Interruption.SITE_OFFLINE:
        return None
    return News.GPU_FAILED if paused.cause == Cause.GPU_FAILED else News.EVICTED


def retire_stranded(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the paused instances that can never continue, so that they get another machine."""
    stranded = group_instances(facts.paused.values(), _find_stranding_reason)
    stranded.pop("", None)
    for reason, instances in stranded.items():
        yield Retire(reason, instances)


def _find_stranding_reason(instance: Instance) -> str:
    if instance.machine.offboarded:
        return f"{instance.machine.name} is offboarded"
    return "its contract has ended" if instance.uncovered else ""
