"""Computes the plan of a deployment's next step from its facts.

This is pure: it reads no database and no clock. It depends on the current state, never on events, so it may run at
any time and any number of times. docs/development/engine.md lists its six invariants.
"""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Final

from deployments.engine.effects import predict_facts_after
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, StepPlan
from deployments.engine.rules import (
    evictions,
    losses,
    parts,
    placement,
    replica_groups,
    retirement,
    standby,
    startup,
    termination,
    updates,
)
from deployments.engine.rules.status import derive_deployment_status
from deployments.rules.states import Desired

EngineRule = Callable[[DeploymentFacts, datetime], Iterable[Action]]
# A guard against endless loops. Without new input, the plan is empty after far fewer steps.
STEPS_MAX: Final = 32

# The orchestrator's rules while the desired state is RUN. Order matters: each sees the effects of earlier ones.
ORCHESTRATOR_RULES: Final[tuple[EngineRule, ...]] = (
    # 1. Detect losses and failures.
    losses.mark_silent_sites_lost,  # A site is lost once its leases must have expired.
    losses.write_off_lost_instances,  # Only those that have certainly ended on a lost node or site.
    evictions.pause_evicted,  # Its machine was reclaimed, and holds its containers' files.
    replica_groups.restart_or_stop_failed_groups,  # A group ends when one of its replicas does.
    termination.fail_launch,  # An instance failed, the deadline passed, or placement failed.
    updates.abort_failing_update,  # The same causes roll an update back.
    updates.start_move_on_notice,  # The owners of a machine will reclaim it soon.
    # 2. Retire the instances that have to go.
    retirement.undo_refused_round,  # A site refused to commit its bid.
    retirement.retry_broken_launch,  # A site was lost before everything ran.
    retirement.retire_evicted,  # Its machine was reclaimed, and it may run elsewhere.
    evictions.retire_stranded,  # It waits for a machine that will not take it again.
    retirement.retire_displaced,  # It was lost or given back, and may move.
    retirement.retire_unresumable,  # It should start again, but cannot on its old machine.
    retirement.retire_superseded,  # It is new, and no longer needed.
    losses.abandon_restores,  # It waits for restores that have failed or are no longer needed.
    retirement.retire_blocking_instances,  # Its successor is prepared, and cannot run beside it.
    updates.abandon_offline_jobs,  # It is retired, and its owner does not wait for its machine.
    startup.switch_to_successors,  # Its successor has run beside it, and is up.
    retirement.drop_removed_allocations,  # The new version is up, and does not include it.
    retirement.retire_left_behind,  # An ensemble node moves as a whole.
    replica_groups.retire_incomplete_groups,  # So does a group.
    # 3. Start instances. A new one reserves capacity, stands by while another blocks it, and then runs.
    startup.resume_ended_instances,
    updates.advance_volume_copy,
    losses.advance_restores,
    startup.promote_new_instances,
    startup.start_local_instances,
    parts.lift_leases,
    # 4. Place missing instances. All placement happens here. Drained and lost nodes do not bid.
    standby.activate_standbys,  # Before bidding, because a standby is already placed.
    standby.retire_unusable_standbys,
    placement.place_missing_allocations,
    standby.place_missing_standbys,  # Last, once everything else is placed.
)
# A waking deployment first requests bids from the machines that hold its containers, so it cannot skip the queue.
WAKING_RULES: Final[tuple[EngineRule, ...]] = (
    retirement.retire_unresumable,
    retirement.retire_crowded_out,  # Its machine has no capacity, and it may run elsewhere.
    termination.fail_launch,
    placement.place_missing_allocations,
)
# A provider places nothing. The orchestrator sets the desired state of its instances.
PROVIDER_RULES: Final[tuple[EngineRule, ...]] = (
    losses.write_off_lost_instances,
    # It ends what it may no longer run, so that the orchestrator places it again.
    termination.end_disallowed_instances,
    startup.resume_ended_instances,
    startup.start_local_instances,
)
# The rules of orchestrators and providers once the desired state is STOP.
STOPPING_RULES: Final[tuple[EngineRule, ...]] = (
    updates.cancel_update_on_stop,
    # Its owner, a drain with `--stop`, a limit or a failure ends the whole deployment. Nothing moves.
    termination.stop_all_instances,
    termination.write_off_unreachable,  # Do not wait for a lost node, and only briefly for a site.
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
    """Return the plan of the next step. Each rule sees the predicted effects of all earlier actions."""
    if facts.ended:
        return StepPlan(facts, (), facts)
    if facts.awaits and facts.desired is Desired.RUN:
        return StepPlan(facts, (), *derive_deployment_status(facts, now))
    actions: list[Action] = []
    draft = facts

    def apply_rule(rule: EngineRule) -> None:
        nonlocal draft
        visible_facts = draft if rule in RULES_SEEING_SPARES else draft.primaries
        for action in list(rule(visible_facts, now)):
            actions.append(action)
            draft = predict_facts_after(draft, action, now)

    if facts.job:
        rules = PROVIDER_RULES
    elif facts.waking:
        rules = WAKING_RULES
    else:
        rules = ORCHESTRATOR_RULES
    for rule in rules:
        if draft.desired is Desired.RUN:  # an earlier rule may have failed the deployment
            apply_rule(rule)
    # An update may only finish on stored facts, so not in a step that drops one of its instances on trial.
    trial_keys = {instance.key for instance in facts.primaries.on_trial}
    if draft.desired is Desired.RUN and trial_keys <= {instance.key for instance in draft.on_trial}:
        apply_rule(updates.finish_or_pause_update)
    if draft.desired is Desired.STOP:
        for rule in STOPPING_RULES:
            apply_rule(rule)
    apply_rule(parts.release_unused_parts)  # Last, because any rule may leave a part unused.
    return StepPlan(facts, tuple(actions), *derive_deployment_status(draft, now))
