"""Lifts the leases of parts on other sites, and releases unused parts."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, LiftLease, ReleasePart
from deployments.engine.subjects import PartFacts
from deployments.rules.states import Desired, PartState
from deployments.statements.steps import NeedsNoLease, PartUnused


def lift_leases(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Remove the lease from started instances that are not redeployed when their site is lost."""
    if facts.launching:
        return
    leased = [
        instance
        for instance in facts.active
        if instance.site and instance.leased and instance.desired is Desired.RUN
    ]
    staying = (instance for instance in leased if not instance.redeploy)
    if started := tuple(instance for instance in staying if facts.is_confirmed(instance)):
        yield LiftLease(NeedsNoLease(), started)


def release_unused_parts(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Release the part on each site that has no instance that is active or will be resumed."""
    used_sites = {instance.site for instance in (*facts.active, *facts.awaiting_resume)}
    for site, part in facts.parts.items():
        if site not in used_sites and part.state not in (PartState.REVERTING, PartState.ENDED):
            yield ReleasePart(PartUnused(), site, part.name)


def is_part_end_awaited(part: PartFacts, now: datetime) -> bool:
    """Return whether the engine still waits for a part to stop. The timeout is shorter for an unreachable site."""
    if part.state is not PartState.REVERTING or part.stop_asked_at is None:
        return False
    timeout_s = NUMBERS.part_stop_unreachable_s if part.tries else NUMBERS.part_stop_max_s
    return now <= part.stop_asked_at + timedelta(seconds=min(timeout_s, NUMBERS.part_stop_max_s))
