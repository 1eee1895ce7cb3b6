"""The engine's one decision: from the facts of a deployment to the plan of its next step.

It is pure: it reads no database and no clock. It looks at how things are, never at what has happened, so it may run at
any time and any number of times. docs/engine.md has the six rules that it keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Final

from deployments.engine.effects import predict_facts_after
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, StepPlan
from deployments.engine.rules import (
    earlier_releases,
    evictions,
    losses,
    parts,
    placement,
    relocation,
    replica_groups,
    restores,
    retirement,
    standby,
    startup,
    termination,
    updates,
)
from deployments.engine.rules.status import derive_deployment_status
from deployments.rules.states import Desired

EngineRule = Callable[[DeploymentFacts, datetime], Iterable[Action]]
# Without new input, a plan is empty long before so many steps.
STEPS_MAX: Final = 32

# The rules while the deployment is to run, at the site that it was submitted to.
ORCHESTRATOR_RULES: Final[tuple[EngineRule, ...]] = (
    # Which things are known to be over?
    losses.mark_silent_sites_lost,  # A site is lost once its leases must have run out.
    losses.write_off_lost_instances,  # What has certainly ended on a lost node or site is written off. The rest waits.
    evictions.pause_evicted,  # Its machine is taken back, and has the files of its containers.
    replica_groups.restart_or_stop_failed_groups,  # A group ends with one of its copies, and may run again.
    termination.fail_launch,  # A launch fails with one of its instances, at its deadline, or without a place.
    updates.abort_failing_update,  # For the same causes an update goes back.
    relocation.start_move_on_notice,  # The owners of a machine want it back soon.
    # Which instances have to go? Whatever the cause, they are retired.
    retirement.undo_refused_round,  # A site did not keep its bid.
    retirement.retry_broken_launch,  # A site was lost before everything ran.
    retirement.retire_evicted,  # Its machine is taken back, and it may go elsewhere.
    evictions.retire_stranded,  # It waits for a machine that will not take it again.
    retirement.retire_displaced,  # It was lost or given back, and may move.
    retirement.retire_unresumable,  # Somebody starts it again, and its old place will not do.
    retirement.retire_superseded,  # It is new, and no longer needed.
    restores.abandon_restores,  # It stands by for backups that have failed, or that nobody needs any more.
    earlier_releases.retire_changed_parts,  # A new version changes a part on a site that cannot do that.
    retirement.retire_blocking_instances,  # Its successor is prepared, and cannot run beside it.
    startup.switch_to_successors,  # Its successor has run beside it, and is up.
    retirement.drop_removed_allocations,  # The new version does not have it, and works.
    retirement.retire_left_behind,  # An ensemble node moves as a whole.
    replica_groups.retire_incomplete_groups,  # So does a group.
    # Which may run? A new instance holds room, stands by while another is in its way, and then runs.
    startup.resume_ended_instances,
    relocation.advance_volume_copy,
    restores.advance_restores,
    startup.promote_new_instances,
    startup.start_local_instances,
    parts.lift_leases,
    # Which instances are missing? This is the only way to a place. A node that is drained or lost does not bid.
    standby.activate_standbys,  # A standby has its place already.
    standby.retire_unusable_standbys,
    placement.place_missing_allocations,
    standby.place_missing_standbys,  # When all else has its place.
)
# A deployment that wakes first asks the machines of its containers for bids, and so takes its turn in the queue.
WAKING_RULES: Final[tuple[EngineRule, ...]] = (
    retirement.retire_unresumable,
    retirement.retire_crowded_out,  # Its machine has no room, and it may go elsewhere.
    termination.fail_launch,
    placement.place_missing_allocations,
)
# A provider places nothing, and gets the wishes for its instances from the orchestrator.
PROVIDER_RULES: Final[tuple[EngineRule, ...]] = (
    losses.write_off_lost_instances,
    # It ends what it may no longer run, so that the orchestrator places it again.
    termination.end_disallowed_instances,
    termination.fail_launch,
    startup.resume_ended_instances,
    startup.start_local_instances,
)
# The rules at both, once the deployment is to stop.
STOPPING_RULES: Final[tuple[EngineRule, ...]] = (
    updates.cancel_update_on_stop,
    # Its owner, a drain with `--stop`, a limit or a failure ends the whole deployment. Nothing moves.
    termination.stop_all_instances,
    termination.write_off_unreachable,  # It does not wait for a node that is lost, or for long for a site.
)
# These rules also see the spare instances of standbys.
RULES_SEEING_SPARES: Final[frozenset[EngineRule]] = frozenset(
    {
        losses.mark_silent_sites_lost,
        losses.write_off_lost_instances,
        termination.end_disallowed_instances,
        parts.release_unused_parts,
    }
    | {
        standby.activate_standbys,
        standby.retire_unusable_standbys,
        standby.place_missing_standbys,
        *STOPPING_RULES,
    }
)


def reconcile(facts: DeploymentFacts, now: datetime) -> StepPlan:
    """Return what to do next. Each rule sees the facts as the actions before it leave them."""
    if facts.ended:
        return StepPlan(facts, (), facts)
    if facts.awaits and facts.desired is Desired.RUN:
        return StepPlan(facts, (), *derive_deployment_status(facts, now))
    actions: list[Action] = []
    draft = facts

    def apply_rule(rule: EngineRule) -> None:
        nonlocal draft
        for action in list(rule(draft if rule in RULES_SEEING_SPARES else draft.primaries, now)):
            actions.append(action)
            draft = predict_facts_after(draft, action, now)

    for rule in PROVIDER_RULES if facts.job else WAKING_RULES if facts.waking else ORCHESTRATOR_RULES:
        if draft.desired is Desired.RUN:  # a failure changes it
            apply_rule(rule)
    # An update ends on stored facts, and so not in the step that gives up one of the instances on which it rests.
    trial_keys = {instance.key for instance in facts.primaries.on_trial}
    if draft.desired is Desired.RUN and trial_keys <= {instance.key for instance in draft.on_trial}:
        apply_rule(updates.finish_or_pause_update)
    if draft.desired is Desired.STOP:
        for rule in STOPPING_RULES:
            apply_rule(rule)
    apply_rule(parts.release_unused_parts)  # A site of which nothing is wanted is told so.
    return StepPlan(facts, tuple(actions), *derive_deployment_status(draft, now))
