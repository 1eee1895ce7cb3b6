"""Pauses evicted instances that keep their place. All other rules treat a paused instance as stopped.

* One with a kept container cannot leave its machine. `placement` keeps requesting bids from that machine.
* A job with results is resumed by its provider (`deployments.engine.provider`). Meanwhile `placement` looks for
  capacity elsewhere, and a successor there starts only once the provider has confirmed that it gives the job up.

A job with `resume: unattended` changes machines in these steps:

1. The provider pauses it, but does not end its part, and tries to resume it at each sweep.
2. The orchestrator marks it as paused, but keeps sending `run`. A report with a later attempt ends the pause.
3. Once its checkpoint is made, the allocation counts as missing, and other machines are asked for bids.
4. When a successor is prepared, the paused instance is retired. It blocks the successor until the provider has reached
   that generation (`may_be_resumed`). If the provider has resumed it meanwhile, the checkpoint becomes due again.
"""

from collections.abc import Iterator
from datetime import datetime

from capabilities.rules.statements import Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, AllowQueueing, Evict, Retire
from deployments.engine.rules import wording
from deployments.engine.rules.batches import group_by_reason, group_instances
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.rules.events import News
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Interruption, Resume
from deployments.statements.pauses import ContractOver, MachineNotOffered


def pause_evicted(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Pause the instances whose machine was reclaimed, here or at a provider, or whose GPU has failed."""
    # An update cannot finish while one of its new instances is paused, so those are retired instead.
    trial_keys = {instance.key for instance in facts.on_trial}
    evicted = group_by_reason(facts.instances, lambda instance: _find_eviction_reason(facts, instance))
    for reason, instances in evicted.items():
        if facts.launching and (instances[0].cause == Cause.EVICTED or instances[0].can_pause):
            yield AllowQueueing(reason)
        by_can_pause = group_instances(
            instances, lambda instance: _keeps_place(instance) and instance.key not in trial_keys
        )
        for can_pause, group in by_can_pause.items():
            yield Evict(reason, group) if can_pause else Retire(reason, group)


def _keeps_place(instance: Instance) -> bool:
    paused_by_provider = instance.resume is Resume.UNATTENDED and instance.cause == Cause.EVICTED
    return instance.bound_to_machine or paused_by_provider


def _find_eviction_reason(facts: DeploymentFacts, instance: Instance) -> Statement | None:
    if instance.phase is Phase.ENDED:
        # Other work may take the capacity between a provider's bid and the start.
        resume_refused = instance.evicted and instance.cause == Cause.REFUSED
        paused_by_provider = (
            instance.cause == Cause.EVICTED and instance.status is AllocationStatus.TERMINATED
        )
        if resume_refused or paused_by_provider:
            return instance.end_reason or wording.explain_reclaim(instance.machine)
        # Before its first run, it has no files that would keep it from another machine.
        has_run = instance.attempt > 1 or not facts.launching
        if instance.cause == Cause.GPU_FAILED and instance.bound_to_machine and has_run:
            return instance.end_cause
    # A task that is to run once more cannot pause, because its completion would count.
    if not instance.can_pause or instance.status is AllocationStatus.COMPLETED:
        return None
    return wording.explain_reclaim(instance.machine) if instance.machine.reclaimed else instance.start_refusal


def choose_news(paused: Instance) -> News | None:
    """Return the notification for the owner of a paused instance.

    There is none if it was paused because this site was offline, since it then resumes at once.
    """
    if paused.interruption is Interruption.SITE_OFFLINE:
        return None
    return News.GPU_FAILED if paused.cause == Cause.GPU_FAILED else News.EVICTED


def retire_stranded(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the paused instances that can never resume, so that they are placed on another machine."""
    stranded = group_by_reason(facts.paused.values(), find_stranding_reason)
    for reason, instances in stranded.items():
        yield Retire(reason, instances)


def find_stranding_reason(instance: Instance) -> Statement | None:
    """Return why a paused instance can never resume on its machine, or None."""
    if instance.machine.offboarded:
        return MachineNotOffered(instance.machine.name)
    return ContractOver() if instance.uncovered else None
