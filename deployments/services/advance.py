"""The engine that advances a deployment step by step, until no further step is possible.

Any number of workers may call it at any time. Each step locks the deployment's row, reads and writes only rows, and
wakes a worker after the commit for everything outside, such as starting a container. Each is a transaction of its own,
except that a placement which waits for no other site is a single one. A repeated call is harmless, so a lost message
only delays the deployment until the next sweep.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from itertools import groupby
from operator import attrgetter
from typing import Any

from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils import timezone

from capabilities.paging import under
from capabilities.rules.numbers import NUMBERS
from deployments.allocation.rules.failures import LIMITS, failed, failure_line
from deployments.allocation.rules.health import UNREADY, ready
from deployments.allocation.services.health import Unwaited, unwaited
from deployments.allocation.services.lifecycle import allocations_stop, ask_start, terminate_pending
from deployments.allocation.services.uptime import settle_soon, trouble_of
from deployments.bids.services import bidding
from deployments.ensemble.model import Ensemble
from deployments.models import DOCUMENTS, Allocation, Bid, Deployment, Share
from deployments.nodes.services import guests, loss, redeploy
from deployments.placement.services import negotiation
from deployments.queue.services import queue
from deployments.remote.services import shares
from deployments.remote.services.ended_jobs import job_unallocated
from deployments.rules import states
from deployments.rules.machines import one_machine_reasons
from deployments.rules.reasons import Line, not_placed, too_late
from deployments.selectors import in_queue
from deployments.services import deadlines
from deployments.services.deadlines import waited_for
from deployments.services.timeline import announce, move
from deployments.services.unconfirmed_ends import unreached
from deployments.volume.places import request_of
from node.logger.rules.context import about
from node.machine.services.ledger import NOBODY_AHEAD, release
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Node
from node.outside import OUTSIDE
from node.pages.rules.formats import count
from node.peers.selectors.names import site_name
from node.wake import node_queue, wake

STEPS_MAX = 32
NEEDED_TO_PLACE = ("ensemble", "demand")
PLACING = frozenset({states.PREPARING, states.COMMITTING, states.UPDATING})
Status = Allocation.Status
PREPARE = "workers.tasks.execute.prepare"
CLEAN_UP = "workers.tasks.execute.clean_up"


def under_way(node: Node) -> list[str]:
    """Return the node's deployments that may be able to advance, without those that simply run or start."""
    now = timezone.now()
    alive = Allocation.objects.filter(deployment=OuterRef("pk")).exclude(
        status__in=states.ALLOCATION_TERMINAL
    )
    unfinished = Deployment.objects.filter(orchestrator=node, status__in=states.UNFINISHED)
    waiting = unfinished.exclude(Q(status=states.RUNNING, stop_wanted=False) & Exists(alive))
    if not NUMBERS.restore_provisioning_s:
        # While all allocations only have to start, there is no other step before the deadline.
        begun = Allocation.objects.filter(deployment=OuterRef("pk")).exclude(
            status=Status.PENDING, start_wanted=True, node__site=""
        )
        starting = Q(status=states.PROVISIONING, running_at=None, stop_wanted=False, deadline_at__gt=now)
        waiting = waiting.exclude(starting & Exists(alive) & ~Exists(begun))
    # Queued deployments are left out too: `queue.next_ones` returns them when it is their turn.
    waiting = waiting.exclude(in_queue() & Q(queue_until__gt=now))
    return list(waiting.order_by("created_at").values_list("pk", flat=True))


@about("deployment")
def deployment_advance(deployment_id: str, *, has_room: bool = False) -> str:
    """Take all steps that are possible now; return the new status, empty if the deployment does not exist.

    `has_room`: a node of this site has room for it now, so it asks for bids without waiting for its next round.
    """
    usage: Mapping[str, Any] | None = None
    status = ""
    for _ in range(STEPS_MAX):
        peek = status or Deployment.objects.filter(pk=deployment_id).values_list("status", flat=True).first()
        if peek in PLACING and usage is None and OUTSIDE.probe is not None:
            usage = OUTSIDE.probe.usage()
        with transaction.atomic():
            deployment = _locked(deployment_id, placing=peek in PLACING).first()
            if deployment is None:
                return ""
            moved = _step(deployment, usage, has_room=has_room)
            status = deployment.status
        if not moved:
            break
    return status


def _locked(deployment_id: str, *, placing: bool) -> QuerySet[Deployment]:
    """Lock the deployment's row and return it, with the long columns and the related rows that only placing needs."""
    # Most deployments have no part on other sites, and need no questions about them.
    shared = Exists(Share.objects.filter(deployment=OuterRef("pk")))
    moving = Exists(Allocation.objects.filter(deployment=OuterRef("pk"), moves=True))
    locked = Deployment.objects.select_for_update(of=("self",), no_key=True)
    rows = locked.filter(pk=deployment_id).annotate(shared=shared, moving=moving)
    if not placing:
        return rows.defer(*DOCUMENTS)
    unread = [name for name in DOCUMENTS if name not in NEEDED_TO_PLACE]
    rows = rows.select_related("owner", "orchestrator__identity")
    return rows.defer(*unread, *under("orchestrator", NODE_DOCUMENTS))


def _step(deployment: Deployment, usage: Mapping[str, Any] | None, *, has_room: bool = False) -> bool:
    """Take one step; return False if the deployment has to wait."""
    if deployment.status in states.TERMINAL:
        return False
    if deployment.status == states.SHUTTING_DOWN:
        return _shutting_down(deployment)
    if deployment.stop_wanted:
        queue.leave(deployment)
        move(deployment, states.SHUTTING_DOWN, "shutting down")
        return True
    if why := queue.right_lost(deployment):
        queue.leave(deployment)
        _give_up(deployment, why, [])
        return True
    if deployment.queued_at is None and _is_late(deployment):
        return True
    if shares.may_have(deployment) and (lost := redeploy.lost_at_start(deployment)):
        who = ", ".join(site_name(share.site) for share in lost)
        return _start_over(deployment, f"{who} was lost before all of it ran")
    if late := deadlines.not_restored(deployment, timezone.now()):
        return _start_over(deployment, late)
    if deployment.status == states.PREPARING:
        return _prepare(deployment, usage, has_room=has_room)
    if deployment.status == states.COMMITTING:
        return _commit(deployment, usage)
    if deployment.phase == states.PROVISIONING:
        return _provision(deployment)
    if deployment.phase == states.RUNNING:
        return _run(deployment)
    if deployment.status == states.UPDATING:
        return _update(deployment, usage)
    return False


def _is_late(deployment: Deployment) -> bool:
    """End a deployment that has missed its deadline, with what it was waiting for; return whether it has."""
    if deployment.phase not in states.BEFORE_RUNNING or timezone.now() <= deployment.deadline_at:
        return False
    waited = waited_for(deployment)
    if deployment.status == states.PROVISIONING and waited:
        kept = unwaited(deployment).kept
        if {line["subject"].rpartition(".")[2] for line in waited} <= kept:
            return False  # everything has started, and no check ends what is still not healthy
    text = too_late(deployment.status, waited)
    # Add why it was not placed earlier, if there is such a reason.
    text = f"{text}; {deployment.reason}" if deployment.reason else text
    _give_up(deployment, text, waited + deployment.reasons)
    return True


def _prepare(deployment: Deployment, usage: Mapping[str, Any] | None, *, has_room: bool) -> bool:
    ensemble = Ensemble.from_document(deployment.ensemble)
    ahead = NOBODY_AHEAD
    request = negotiation.open_round(deployment)
    if request is None:
        if _pauses(deployment):
            return False
        ahead = queue.ahead_of(
            deployment.orchestrator,
            bidding.demand_of(ensemble),
            owner=deployment.owner,
            deployment=deployment,
        )
        if deployment.queued_at is not None:
            # Check this node first, without opening a round that would fail at once.
            requested = request_of(deployment, ensemble)
            found = bidding.offers(
                deployment.orchestrator, requested, usage, owner=deployment.owner, ahead=ahead
            )
            if any(found.values()):
                if not queue.asks_others(deployment, requested):
                    reasons = [one for many in found.values() for one in many]
                    return _not_now(deployment, ensemble, tuple(found), reasons)
                if not has_room and not _asks_again(deployment):
                    return False
    outcome = negotiation.find_placement(
        deployment, ensemble, usage, timezone.now(), request=request, ahead=ahead
    )
    if outcome.kind == negotiation.WAITS:
        return False
    if outcome.kind == negotiation.REFUSED:
        return _not_now(deployment, ensemble, outcome.missing, outcome.reasons)
    queue.leave(deployment)
    names = ", ".join(outcome.names)
    bids = "bids" if len(outcome.names) == 1 else "bid"
    bid = f"{names} {bids} for {count(len(ensemble.nodes), 'node')}"
    move(deployment, states.COMMITTING, f"committing on {names}", after=("bid", bid), reason="", reasons=[])
    moved = _commit(deployment, usage, outcome.winners)
    if deployment.status == states.COMMITTING and deployment.orchestrator.name in outcome.names:
        # Other sites have to commit first, and this node can use that time. Otherwise the starts follow at once.
        specs = ensemble.allocations.values()
        for executor in {spec.executor for spec in specs if not spec.execution.params.get("network_mode")}:
            wake(PREPARE, deployment.pk, executor, queue=node_queue(deployment.orchestrator_id))
    return moved


def _pauses(deployment: Deployment) -> bool:
    """Return whether the next round has to wait; after a refused commit, the first few rounds follow at once."""
    if deployment.queue_wanted or deployment.attempt < NUMBERS.rounds_unpaused:
        return False
    asked_at = queue.asked_at(deployment)
    return asked_at is not None and timezone.now() < asked_at + timedelta(seconds=NUMBERS.round_pause_s)


def _asks_again(deployment: Deployment) -> bool:
    """Return whether to ask for bids again for a queued deployment: after each pause, and once before it gives up."""
    now = timezone.now()
    asked_at = queue.asked_at(deployment)
    return _time_is_up(deployment, now) or queue.ask_due(now, deployment.queued_at, asked_at)


def _time_is_up(deployment: Deployment, now: datetime) -> bool:
    """Return whether the deployment's time in the queue is over."""
    return deployment.queue_until is not None and now > deployment.queue_until


def _not_now(
    deployment: Deployment, ensemble: Ensemble, missing: tuple[str, ...], reasons: list[Line]
) -> bool:
    """Put a deployment that does not fit now into the queue if it wants that and waiting can help; otherwise end it."""
    now = timezone.now()
    late = _time_is_up(deployment, now)
    if not late and {reason["check"] for reason in reasons} == {"executor"}:
        executors = {allocation.executor for allocation in ensemble.allocations.values()}
        if queue.may_be_back(deployment.orchestrator, executors, now):
            queue.enter(deployment, reasons, most_s=NUMBERS.executor_outage_s)
            return False
    if not deployment.queue_wanted or late or not queue.can_wait(deployment, ensemble, missing, reasons):
        reasons = reasons + one_machine_reasons(ensemble, missing, reasons)
        text = not_placed(missing, reasons)
        _give_up(deployment, f"not placed within its time in the queue: {text}" if late else text, reasons)
        return True
    queue.enter(deployment, reasons)
    return False


def _commit(
    deployment: Deployment, usage: Mapping[str, Any] | None, winners: Mapping[str, Bid] | None = None
) -> bool:
    if deployment.site:
        return job_unallocated(deployment, timezone.now())
    ensemble = Ensemble.from_document(deployment.ensemble)
    outcome = negotiation.commit_winners(deployment, ensemble, usage, winners)
    if outcome.kind == negotiation.WAITS:
        return False
    if outcome.kind == negotiation.REFUSED:
        if not outcome.last:
            rest = f" without {outcome.without}" if outcome.without else ""
            text = f"commit refused, asking for bids again{rest}: {outcome.detail}"[:1000]
            move(deployment, states.PREPARING, text, reason=text, reasons=outcome.reasons)
        else:
            _give_up(deployment, f"commit refused: {outcome.detail}", outcome.reasons)
        return True
    committed = f"committed {count(len(ensemble.allocations), 'allocation')}"
    move(deployment, states.PROVISIONING, "provisioning", after=("commit", committed))
    return _provision(deployment)


def _start_over(deployment: Deployment, why: str) -> bool:
    """Stop all allocations, and return to Preparing once nothing runs any more."""
    # Cancel pending restarts, or stopped allocations would start again.
    deployment.allocations.exclude(restart_why="").update(restart_why="")
    if not _stopped(deployment):
        return False
    negotiation.allocations_delete(
        deployment, list(deployment.allocations.values_list("ensemble_node", flat=True))
    )
    move(deployment, states.PREPARING, f"asking for bids again: {why}")
    return True


def _update(deployment: Deployment, usage: Mapping[str, Any] | None) -> bool:
    """Redeploy lost ensemble nodes while the others continue."""
    ensemble = Ensemble.from_document(deployment.ensemble)
    if lost := redeploy.lost_nodes(deployment):
        redeploy.delete_lost(deployment, lost)
    guests.moved_out(deployment)
    outcome = redeploy.redeploy_step(deployment, ensemble, usage, timezone.now())
    if outcome.kind == negotiation.WAITS:
        return False
    return _provision(deployment, whole=not redeploy.missing_nodes(deployment, ensemble))


def _by_level(deployment_id: str) -> QuerySet[Allocation, Any]:
    """Return only the columns that decide what starts: every start of an allocation leads here."""
    fields = (
        "level", "name", "node", "node__site", "start_wanted", "status", "health", "awaited_to_end", "early_ends"
    )  # fmt: skip
    return (
        Allocation.objects.filter(deployment=deployment_id).order_by("level").values_list(*fields, named=True)
    )


def _provision(deployment: Deployment, *, whole: bool = True) -> bool:
    """Start placed allocations, level by level; the deployment can be Running only if all are placed (`whole`)."""
    found = list(_by_level(deployment.pk))
    rows = deployment.allocations.defer("spec")
    if deployment.status == states.UPDATING:
        # Allocations that end during an update are dealt with when the deployment is Running again.
        found = [item for item in found if item.status not in states.ALLOCATION_TERMINAL]
    if any(item.status == Status.FAILED for item in found):
        failed = list(rows.filter(status=Status.FAILED))
        _give_up(deployment, failure_text(failed[0]), [failure(item) for item in failed])
        return True
    if any(item.awaited_to_end and item.status == Status.TERMINATED for item in found):
        cut = list(rows.filter(awaited_to_end=True, status=Status.TERMINATED))
        what = f"{cut[0]} was stopped, but others wait for it to complete"
        _give_up(deployment, what, [failure(item) for item in cut])
        return True
    waiting = {item.name for item in found if not ready(item.status, item.health, item.awaited_to_end)}
    unwell = any(item.status == Status.RUNNING and item.health in UNREADY for item in found)
    alone = unwaited(deployment) if unwell else Unwaited()
    # Allocations that depend on each other are on one node, so other sites take care of the order on theirs.
    own = [item for item in found if not item.node__site]
    for level, members in groupby(own, key=attrgetter("level")):
        of_level = list(members)
        if not all(item.start_wanted for item in of_level):
            due = deployment.allocations.filter(level=level, start_wanted=False, node__site="")
            ask_start(deployment, due.only("deployment", "attempt", "node"))
            return False
        if waiting & {item.name for item in of_level} - alone.names:
            return False
    late = timezone.now() > deployment.deadline_at
    if not whole or waiting - (alone.kept if late else alone.unhealthy):
        return False
    shared = shares.may_have(deployment)
    if shared and deployment.status == states.PROVISIONING and redeploy.unheard(deployment, timezone.now()):
        return False
    first = deployment.running_at is None
    if first and any(item.early_ends for item in found) and (trouble := trouble_of(deployment))[0]:
        # Everything has started, so the deadline is met, but the deployment is Running only when everything is up.
        deployment.running_at = timezone.now()
        Deployment.objects.filter(pk=deployment.pk).update(running_at=deployment.running_at)
        _explain(deployment, trouble[1])
    else:
        move(deployment, states.RUNNING, f"{count(len(found), 'allocation')} started", reason="")
    for node_id in {item.node for item in own}:
        settle_soon(deployment.pk, node_id)
    if shared:
        shares.shares_ask(deployment)
    # While something runs, the next step of a deployment that has just started would only check all of this again.
    return not first or all(item.status in states.ALLOCATION_TERMINAL for item in found)


def _run(deployment: Deployment) -> bool:
    lost = redeploy.lost_nodes(deployment)
    if lost and (gone := redeploy.delete_lost(deployment, lost)):
        move(deployment, states.UPDATING, f"redeploying {', '.join(gone)}")
        return True
    if gone := guests.moved_out(deployment):
        move(deployment, states.UPDATING, f"placing {', '.join(gone)} again")
        return True
    if deployment.allocations.exclude(status__in=states.ALLOCATION_TERMINAL).exists():
        return _runs_well(deployment)
    allocations = list(deployment.allocations.defer("spec"))
    failed = [item for item in allocations if item.status == Allocation.Status.FAILED]
    if failed:
        reasons = [failure(item) for item in failed]
        move(
            deployment,
            states.FAILED,
            failure_text(failed[0]),
            reason=failure_text(failed[0]),
            reasons=reasons,
        )
    else:
        move(deployment, states.COMPLETED, "all allocations have completed", reason="")
    _finish(deployment)
    return True


def _runs_well(deployment: Deployment) -> bool:
    """Set a started deployment to Provisioning while allocations keep ending, and back to Running when all are up."""
    restless, trouble = trouble_of(deployment)
    if restless and deployment.status == states.RUNNING:
        move(deployment, states.PROVISIONING, f"not up: {trouble}", reason=trouble)
        return True
    if not restless and deployment.status == states.PROVISIONING:
        move(deployment, states.RUNNING, "everything is up", reason=trouble)
        return True
    _explain(deployment, trouble)
    return False


def _explain(deployment: Deployment, reason: str) -> None:
    """Set the deployment's reason if it is new."""
    if deployment.reason != reason:
        deployment.reason = reason
        Deployment.objects.filter(pk=deployment.pk).update(reason=reason)
        announce(deployment)


def _stopped(deployment: Deployment) -> bool:
    """Stop all allocations on this and other sites; return whether that is done, or no longer awaited."""
    terminate_pending(deployment)
    shares.shares_take_back(deployment)
    if deployment.status == states.SHUTTING_DOWN:
        loss.end_without(deployment)
    own = deployment.allocations.filter(node__site="").exclude(status__in=states.ALLOCATION_TERMINAL)
    if own.exists():
        allocations_stop(own.filter(stop_wanted=False).defer("spec"))
        return False
    return not shares.still_ending(deployment, timezone.now()).exists()


def _shutting_down(deployment: Deployment) -> bool:
    if not _stopped(deployment):
        return False
    shares.unconfirmed_end(deployment)
    if deployment.fail_wanted:
        move(deployment, states.FAILED, deployment.reason or "failed")
    else:
        names = unreached(deployment)
        text = f"asked to stop, {', '.join(names)} not reached yet" if names else "everything is stopped"
        move(deployment, states.COMPLETED, text, reason="")
    _finish(deployment)
    return True


def _give_up(deployment: Deployment, reason: str, reasons: list[dict[str, str]]) -> None:
    """End a deployment as Failed: at once if nothing runs, otherwise after all allocations have stopped."""
    if not deployment.allocations.exclude(status__in=states.ALLOCATION_TERMINAL).exists():
        move(deployment, states.FAILED, reason, reason=reason, reasons=reasons)
        _finish(deployment)
        return
    Deployment.objects.filter(pk=deployment.pk).update(stop_wanted=True, fail_wanted=True)
    deployment.stop_wanted = deployment.fail_wanted = True
    move(deployment, states.SHUTTING_DOWN, f"stopping: {reason}", reason=reason, reasons=reasons)


def _finish(deployment: Deployment) -> None:
    """Release the remaining resources on this and other sites, and remove what the allocations shared."""
    own = deployment.allocations.filter(node__site="")
    release(list(own.values_list("pk", flat=True)))
    shares.shares_take_back(deployment)
    for node in set(own.values_list("node_id", flat=True)):
        wake(CLEAN_UP, deployment.pk, queue=node_queue(node))


def failure(allocation: Allocation) -> Line:
    """Return the failure of an allocation as a reason."""
    return failure_line(
        subject=str(allocation),
        peer=allocation.node.name,
        deployment=allocation.deployment_id,
        cause=allocation.reason,
        detail=allocation.detail,
        exit_code=allocation.exit_code,
        spec=allocation.spec if allocation.reason in LIMITS else None,
    )


def failure_text(allocation: Allocation) -> str:
    """Return one sentence that names the allocation and why it failed."""
    return failed(allocation, allocation.reason, allocation.detail)
