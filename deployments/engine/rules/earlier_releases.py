"""The rules that treat sites of releases before 0.3 differently.

`DeploymentFacts.is_prepared` and `engine/update_fit.py` do so, too.

Such a site cannot change a part: it commits, starts, leases and stops all of it at once, and prepares nothing. As an
orchestrator it expects the same of its provider. docs/upgrade.md calls these parts and jobs *whole*.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, StopPredecessors
from deployments.engine.rules.batches import retire_or_discard
from deployments.engine.subjects import Instance
from deployments.rules.states import WANTED, PartState

EARLIER: Final = "runs an earlier release"


def retire_changed_parts(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire all of a part that a new version changes, if its site cannot change a part."""
    if facts.update is None and not any(map(facts.is_outdated, facts.active)):
        return
    nodes = facts.list_ensemble_nodes(facts.missing)
    for site in dict.fromkeys(
        instance.site
        for instance in facts.active
        if instance.node in nodes and facts.is_on_legacy_site(instance)
    ):
        on_site = (
            instance for instance in facts.instances if instance.site == site and instance.desired in WANTED
        )
        name = facts.parts[site].name
        yield from retire_or_discard(f"the update is stop-first: {name} {EARLIER}", on_site)


def list_refused_instances(facts: DeploymentFacts) -> tuple[Instance, ...]:
    """Return the instances of the sites that have refused their start, which only such a site does."""
    return tuple(
        instance
        for instance in facts.active
        if instance.site and facts.parts[instance.site].state is PartState.REFUSED
    )


def find_stop_first_reason(facts: DeploymentFacts, new: Instance) -> str:
    """Return why a new instance cannot run beside the one that it replaces, or ""."""
    return f"{facts.parts[new.site].name} {EARLIER}" if facts.is_on_legacy_site(new) else ""


def find_resume_obstacle(facts: DeploymentFacts, ended: Instance) -> str:
    """Return why an instance cannot start again where it was, or ""."""
    if not facts.is_on_legacy_site(ended) or any(
        instance.site == ended.site and instance.active for instance in facts.live
    ):
        return ""
    return f"{facts.parts[ended.site].name} {EARLIER}, which has let its part go"


def describe_unprepared_sites(facts: DeploymentFacts) -> str:
    """Return why a deployment stops its predecessors without being prepared, or ""."""
    names = ", ".join(
        sorted(
            {
                facts.parts[instance.site].name
                for instance in facts.active
                if facts.is_on_legacy_site(instance)
            }
        )
    )
    return names and f"the replacement is stop-first: {names} {EARLIER}, which prepares nothing"


def cannot_borrow_capacity(facts: DeploymentFacts) -> bool:
    """Say whether a predecessor has room that its successor gets only after its end."""
    return any(predecessor.whole for predecessor in facts.predecessors)


def stop_blocking_predecessors(facts: DeploymentFacts, unplaced: RoundFailed) -> Iterator[Action]:
    """Stop the predecessors of a launch that has no place, if they cannot lend it their room."""
    if unplaced.may_wait and any(
        predecessor.whole and not predecessor.stopping for predecessor in facts.predecessors
    ):
        yield StopPredecessors(
            "the replacement is stop-first: a site of an earlier release has room only afterwards"
        )


def list_fully_leased_sites(facts: DeploymentFacts, leased: Iterable[Instance]) -> set[str]:
    """Return the sites on which one instance that keeps its lease keeps that of all others."""
    return {instance.site for instance in leased if facts.is_on_legacy_site(instance) and instance.redeploy}


def can_send_volumes(facts: DeploymentFacts, instance: Instance) -> bool:
    """Say whether the volumes of an instance can leave its site."""
    return not facts.is_on_legacy_site(instance)


def compute_min_monitoring_s(facts: DeploymentFacts, instance: Instance) -> float:
    """Return how long an instance has to stay up at least before its update ends.

    Release 0.1 reports only that a service runs, which is also true for a moment of one that ends at once.
    """
    return NUMBERS.allocation_up_again_s if facts.is_on_legacy_site(instance) else 0.0


def is_legacy_job(facts: DeploymentFacts) -> bool:
    """Say whether this is a job that fails and ends only as a whole, because its orchestrator expects that."""
    return facts.job is not None and facts.job.whole


def is_job_fenced(facts: DeploymentFacts) -> bool:
    """Say whether a node that is cut off ends the instances of such a job."""
    return (
        facts.job is not None
        and facts.job.lease_s > 0
        and all(desired.redeploy for desired in facts.version.values())
    )
