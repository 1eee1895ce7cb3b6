"""The engine's one decision: from the facts of a deployment to the plan of its next step.

It is pure: it reads no database and no clock. It looks at how things are, never at what has happened, so it may run at
any time and any number of times. docs/engine.md has the six rules that it keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Final

from deployments.engine.effects import after
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, Plan
from deployments.engine.rules import (
    earlier_releases,
    ending,
    losing,
    moving,
    parts,
    pausing,
    placing,
    recovering,
    retiring,
    standby,
    starting,
    together,
    updating,
)
from deployments.engine.rules.status import with_status
from deployments.rules.states import Desired

Rule = Callable[[Facts, datetime], Iterable[Action]]
# Without new input, a plan is empty long before so many steps.
STEPS_MAX: Final = 32

# The rules while the deployment is to run, at the site that it was submitted to.
AT_ORCHESTRATOR: Final[tuple[Rule, ...]] = (
    # Which things are known to be over?
    losing.silent_sites,  # A site is lost once its leases must have run out.
    losing.on_lost_machines,  # What has certainly ended on a lost node or site is written off. The rest waits.
    pausing.pause_evicted,  # Its machine is taken back, and has the files of its containers.
    together.after_failure,  # A group ends with one of its copies, and may run again.
    ending.fail,  # A launch fails with one of its instances, at its deadline, or without a place.
    updating.judge,  # For the same causes an update goes back.
    moving.on_notice,  # The owners of a machine want it back soon.
    # Which instances have to go? Whatever the cause, they are retired.
    retiring.refused_round,  # A site did not keep its bid.
    retiring.broken_launch,  # A site was lost before everything ran.
    retiring.evicted,  # Its machine is taken back, and it may go elsewhere.
    pausing.retire_stranded,  # It waits for a machine that will not take it again.
    retiring.displaced,  # It was lost or given back, and may move.
    retiring.not_resumable,  # Somebody starts it again, and its old place will not do.
    retiring.superseded,  # It is new, and no longer needed.
    recovering.give_up,  # It stands by for backups that have failed, or that nobody needs any more.
    earlier_releases.whole_parts,  # A new version changes a part on a site that cannot do that.
    retiring.make_way,  # Its successor is prepared, and cannot run beside it.
    starting.take_over,  # Its successor has run beside it, and is up.
    retiring.dropped,  # The new version does not have it, and works.
    retiring.left_behind,  # An ensemble node moves as a whole.
    together.follow,  # So does a group.
    # Which may run? A new instance holds room, stands by while another is in its way, and then runs.
    starting.resume,
    moving.copy,
    recovering.restore,
    starting.promote,
    starting.start,
    parts.lift_leases,
    # Which instances are missing? This is the only way to a place. A node that is drained or lost does not bid.
    standby.call_up,  # A standby has its place already.
    standby.dismiss,
    placing.place,
    standby.place,  # When all else has its place.
)
# A deployment that wakes first asks the machines of its containers for bids, and so takes its turn in the queue.
WHILE_WAKING: Final[tuple[Rule, ...]] = (
    retiring.not_resumable,
    retiring.crowded_out,  # Its machine has no room, and it may go elsewhere.
    ending.fail,
    placing.place,
)
# A provider places nothing, and gets the wishes for its instances from the orchestrator.
AT_PROVIDER: Final[tuple[Rule, ...]] = (
    losing.on_lost_machines,
    ending.give_back,  # It ends what it may no longer run, so that the orchestrator places it again.
    ending.fail,
    starting.resume,
    starting.start,
)
# The rules at both, once the deployment is to stop.
WHILE_STOPPING: Final[tuple[Rule, ...]] = (
    updating.abandon,
    ending.stop,  # Its owner, a drain with `--stop`, a limit or a failure ends the whole deployment. Nothing moves.
    ending.unconfirmed,  # It does not wait for a node that is lost, or for long for a site.
)
# These rules also see the spare instances of standbys.
WITH_SPARES: Final[frozenset[Rule]] = frozenset(
    {losing.silent_sites, losing.on_lost_machines, ending.give_back, parts.release}
    | {standby.call_up, standby.dismiss, standby.place, *WHILE_STOPPING}
)


def reconcile(facts: Facts, now: datetime) -> Plan:
    """Return what to do next. Each rule sees the facts as the actions before it leave them."""
    if facts.ended:
        return Plan(facts, (), facts)
    if facts.awaits and facts.desired is Desired.RUN:
        return Plan(facts, (), *with_status(facts, now))
    actions: list[Action] = []
    draft = facts

    def follow(rule: Rule) -> None:
        nonlocal draft
        for action in list(rule(draft if rule in WITH_SPARES else draft.primaries, now)):
            actions.append(action)
            draft = after(draft, action, now)

    for rule in AT_PROVIDER if facts.job else WHILE_WAKING if facts.waking else AT_ORCHESTRATOR:
        if draft.desired is Desired.RUN:  # a failure changes it
            follow(rule)
    # An update ends on stored facts, and so not in the step that gives up one of the instances on which it rests.
    tried = {one.key for one in facts.primaries.on_trial}
    if draft.desired is Desired.RUN and tried <= {one.key for one in draft.on_trial}:
        follow(updating.conclude)
    if draft.desired is Desired.STOP:
        for rule in WHILE_STOPPING:
            follow(rule)
    follow(parts.release)  # A site of which nothing is wanted is told so.
    return Plan(facts, tuple(actions), *with_status(draft, now))
