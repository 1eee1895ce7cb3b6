"""The rules that treat sites of releases before 0.3 differently.

`DeploymentFacts.is_prepared` and `engine/update_fit.py` do so, too.

Such a site cannot change a part: it commits, starts, leases and stops all of it at once, and prepares nothing. As an
orchestrator it expects the same of its provider. docs/operating/upgrade.md calls such legacy parts and jobs *whole*.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.engine.facts import DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, StopPredecessors
from deployments.engine.rules.batches import retire_or_discard
from deployments.engine.subjects import Instance
from deployments.rules.states import WANTED, PartState
from deployments.statements.replacement import (
    EarlierRelease,
    EarlierReleaseDroppedPart,
    EarlierReleaseLendsNothing,
    EarlierReleasePreparesNothing,
    EarlierReleaseStopsFirst,
)


def retire_changed_parts(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire all instances on a legacy site if a new version changes one of them."""
    if facts.update is None and not any(map(facts.is_outdated, facts.active)):
        return
    changed_nodes = facts.list_ensemble_nodes(facts.missing)
    changed_sites = dict.fromkeys(
        instance.site
        for instance in facts.active
        if instance.node in changed_nodes and facts.is_on_legacy_site(instance)
    )
    for site in changed_sites:
        on_site = (
            instance for instance in facts.instances if instance.site == site and instance.desired in WANTED
        )
        yield from retire_or_discard(EarlierReleaseStopsFirst(facts.parts[site].name), on_site)


def list_refused_instances(facts: DeploymentFacts) -> tuple[Instance, ...]:
    """Return the instances whose site has refused to start them. Only a legacy site does that."""
    return tuple(
        instance
        for instance in facts.active
        if instance.site and facts.parts[instance.site].state is PartState.REFUSED
    )


def find_stop_first_reason(facts: DeploymentFacts, new: Instance) -> Statement | None:
    """Return why a new instance cannot run beside the one that it replaces, or None."""
    return EarlierRelease(facts.parts[new.site].name) if facts.is_on_legacy_site(new) else None


def find_resume_obstacle(facts: DeploymentFacts, ended: Instance) -> Statement | None:
    """Return why an ended instance cannot start again on its legacy site, or None."""
    if not facts.is_on_legacy_site(ended):
        return None
    if any(instance.site == ended.site and instance.active for instance in facts.live):
        return None  # the site keeps the part while one of its instances runs
    return EarlierReleaseDroppedPart(facts.parts[ended.site].name)


def explain_unprepared_sites(facts: DeploymentFacts) -> Statement | None:
    """Return why a deployment stops its predecessors without being prepared, or None."""
    legacy_instances = filter(facts.is_on_legacy_site, facts.active)
    site_names = sorted({facts.parts[instance.site].name for instance in legacy_instances})
    return EarlierReleasePreparesNothing(tuple(site_names)) if site_names else None


def cannot_borrow_capacity(facts: DeploymentFacts) -> bool:
    """Return whether a predecessor holds capacity that its successor can use only after it has stopped."""
    return any(predecessor.whole for predecessor in facts.predecessors)


def stop_blocking_predecessors(facts: DeploymentFacts, unplaced: RoundFailed) -> Iterator[Action]:
    """Stop the predecessors of an unplaced launch if they cannot lend it their capacity."""
    if unplaced.may_wait and any(
        predecessor.whole and not predecessor.stopping for predecessor in facts.predecessors
    ):
        yield StopPredecessors(EarlierReleaseLendsNothing())


def list_fully_leased_sites(facts: DeploymentFacts, leased: Iterable[Instance]) -> set[str]:
    """Return the legacy sites where all instances stay leased: such a site has one lease for the whole part."""
    return {instance.site for instance in leased if facts.is_on_legacy_site(instance) and instance.redeploy}


def can_send_volumes(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether the volumes of an instance can leave its site."""
    return not facts.is_on_legacy_site(instance)


def compute_min_monitoring_s(facts: DeploymentFacts, instance: Instance) -> float:
    """Return the minimum time that an instance must stay up before its update finishes.

    Release 0.1 only reports that a service runs. That is briefly true even of a service that crashes at once.
    """
    return NUMBERS.allocation_up_again_s if facts.is_on_legacy_site(instance) else 0.0


def is_legacy_job(facts: DeploymentFacts) -> bool:
    """Return whether this job has a legacy orchestrator, which expects it to fail and stop as a whole."""
    return facts.job is not None and facts.job.whole


def is_job_fenced(facts: DeploymentFacts) -> bool:
    """Return whether a disconnected node stops the instances of a legacy job by itself."""
    return (
        facts.job is not None
        and facts.job.lease_s > 0
        and all(desired.redeploy for desired in facts.version.values())
    )
