"""The engine's loop (observe, reconcile, apply), and what runs it: sweeps and freed resources.

Any number of processes may run the loop at any time. It locks the deployments' rows, reads and writes only rows, and
wakes workers after the commit. A repeated call is harmless, so a lost message only delays a deployment until the next
sweep.
"""

from collections.abc import Collection, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Case, Exists, F, OuterRef, Q, QuerySet, When
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.rules.snapshot import cache_reads
from capabilities.selectors import get_site_context
from deployments.bids.services.shortlist import (
    TooFewNodesClaimedError,
    claim_least_busy_nodes,
    is_large_site,
)
from deployments.engine.apply import apply_plans
from deployments.engine.bidding import Bidder
from deployments.engine.facts import BiddingState, DeploymentFacts, RoundPending, RoundWon
from deployments.engine.observe import load_facts_in_bulk
from deployments.engine.plan import CopyVolumes, Enqueue, RollBack, StartMove, StepPlan
from deployments.engine.reconcile import STEPS_MAX, reconcile
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.standby import count_missing_standbys
from deployments.models import ARRAY_SERIES_PREFIX, LOCK_ORDER, Allocation, Deployment, Job, Part
from deployments.networks.orchestrator import SubnetOutcome, reconcile_subnet
from deployments.networks.services import accept_network_plan
from deployments.placement.commit import lock_for_commits
from deployments.queue.services import queue
from deployments.queue.services.queue import has_queued_deployments
from deployments.quotas.services import load_account_limits
from deployments.remote.rules import LOST_TIMEOUT, find_pause_reason
from deployments.remote.services.jobs import list_leased_instances
from deployments.remote.services.parts import resend_parts
from deployments.rules import states
from deployments.rules.states import Desired, PartState
from deployments.selectors import build_queued_filter
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import batch_timeline_events
from deployments.versions.selectors import find_readable_ensemble
from deployments.volumes.homes import list_mounted_volume_names
from node.logger.rules.context import with_log_id
from node.machines.services.drain import mark_drained_if_empty
from node.machines.services.hardware import usage_of
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Node
from node.outside import OUTSIDE
from node.wake import enqueue_on_commit

Status = Allocation.Status

RESOURCES_FREED_TASK = "workers.tasks.orchestrate.room"


@with_log_id("deployment")
def deployment_advance(deployment_id: str, *, has_room: bool = False) -> str:
    """Take all steps that are possible now; return the new status, or "" if the deployment does not exist.

    `has_room` means that capacity was just freed for it, so it requests bids without waiting for its next round.
    """
    return advance_deployments([deployment_id], has_room=has_room).get(deployment_id, "")


def advance_deployments(deployment_ids: Collection[str], *, has_room: bool = False) -> dict[str, str]:
    """Advance deployments as a batch, and return their statuses. They get capacity in the order of submission."""
    rows = Deployment.objects.filter(pk__in=deployment_ids).order_by()
    statuses: dict[str, str] = {}
    placing: list[str] = []
    not_placing: list[str] = []
    successors: list[str] = []
    new_tasks: set[str] = set()
    for key, status, site, update, predecessors, series, attempt in rows.values_list(
        "pk", "status", "site", "update", "predecessors", "series", "attempt"
    ):
        if series.startswith(ARRAY_SERIES_PREFIX) and not attempt and len(deployment_ids) > 1:
            new_tasks.add(key)
        if predecessors and len(deployment_ids) > 1:
            successors.append(key)
        elif status in states.PLACING and not site and not update:
            placing.append(key)
        else:
            not_placing.append(key)
    if not_placing:
        with transaction.atomic():
            locked = _lock_deployments(not_placing)
            runs = _step_until_idle([ReconcileRun(row, Bidder(row), RoundPending()) for row in locked])
        statuses |= {run.deployment.pk: run.deployment.status for run in runs}
        placing += [run.deployment.pk for run in runs if run.needs_bids]
    if placing:
        runs = _place_deployments(placing, has_room=has_room, only_new_tasks=new_tasks.issuperset(placing))
        statuses |= {run.deployment.pk: run.deployment.status for run in runs}
    # A successor also locks its predecessors. That could deadlock while the batch is locked, so each runs alone.
    for key in successors:
        statuses[key] = deployment_advance(key, has_room=has_room)
    return statuses


def _place_deployments(
    deployment_ids: Collection[str], *, has_room: bool, only_new_tasks: bool
) -> Sequence[ReconcileRun]:
    """Advance deployments that need bids. If a few nodes suffice, other processes can place work meanwhile."""
    # Measure before the transaction: it may take a second, and with SQLite a transaction blocks all writers.
    usage = OUTSIDE.probe.usage() if OUTSIDE.probe is not None else None

    def lock_runs() -> list[ReconcileRun]:
        locked = _lock_deployments(deployment_ids, to_place=True)
        if only_new_tasks:
            # The sweep also finds the tasks that another process is placing. Those are left to it.
            locked = locked.filter(attempt=0).select_for_update(of=("self",), no_key=True, skip_locked=True)
        return [ReconcileRun(row, Bidder(row, usage, has_capacity=has_room), None) for row in locked]

    with suppress(TooFewNodesClaimedError), transaction.atomic():
        runs = lock_runs()
        if not (only_new_tasks and _can_place_independently([run.deployment for run in runs])):
            return _step_until_idle(runs)
        with claim_least_busy_nodes(len(runs)):
            return _step_until_idle(runs, holds_ledgers=True)
    with transaction.atomic():
        return _step_until_idle(lock_runs())


def _can_place_independently(batch: Sequence[Deployment]) -> bool:
    """Return whether no queue, quota or volume makes the placement of a batch depend on that of another one."""
    return (
        bool(batch)
        and all(map(_needs_any_one_machine, batch))
        and is_large_site()
        and not has_queued_deployments()
        and not any(load_account_limits(owner)[0] for owner in {deployment.owner for deployment in batch})
    )


def _needs_any_one_machine(deployment: Deployment) -> bool:
    ensemble = find_readable_ensemble(deployment.version_id)
    return (
        ensemble is not None
        and len(ensemble.nodes) == 1
        and not any(node.peer for node in ensemble.nodes.values())
        and not any(list_mounted_volume_names(ensemble, name) for name in ensemble.nodes)
    )


def lock_deployment(deployment_id: str, *, to_place: bool = False) -> Deployment | None:
    """Return a deployment, locked until the transaction ends. To avoid deadlocks, lock it before its related rows."""
    return next(iter(_lock_deployments([deployment_id], to_place=to_place)), None)


def _lock_deployments(deployment_ids: Collection[str], *, to_place: bool = False) -> QuerySet[Deployment]:
    rows = Deployment.objects.select_for_update(of=("self",), no_key=True).order_by(*LOCK_ORDER)
    rows = rows.filter(pk__in=deployment_ids)
    if not to_place:
        return rows.defer("demand", "metadata")
    joined = rows.select_related("owner", "orchestrator__identity")
    return joined.defer("metadata", *prefix_related_fields("orchestrator", NODE_DOCUMENTS))


def advance_without_bids(deployment: Deployment) -> None:
    """Act on a new desired state in the transaction that wrote it, and leave any bidding to a worker.

    Raise Refusal if a node has no capacity for an instance that should start again.
    """
    [run] = _step_until_idle([ReconcileRun(deployment, Bidder(deployment), RoundPending())])
    if run.needs_bids:
        enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")


@dataclass(eq=False)
class ReconcileRun:
    """The state of the loop for one locked deployment. While `bidding` is RoundPending, it requests no bids."""

    deployment: Deployment
    bidder: Bidder
    bidding: BiddingState
    plan: StepPlan = field(init=False)
    network: SubnetOutcome = field(default_factory=SubnetOutcome)
    steps: int = 0
    idle: bool = False

    @property
    def needs_bids(self) -> bool:
        """Whether an allocation or a standby still has to be placed after the last plan."""
        facts = self.plan.expected
        placing = facts.status in states.PLACING and facts.job is None
        if placing and (facts.update is None or facts.missing):
            return True
        return bool(count_missing_standbys(facts))

    @property
    def may_commit_late(self) -> bool:
        """Whether the coming steps may commit resources after they have already changed other ledger rows."""
        local = [instance for instance in self.plan.facts.instances if not instance.site]
        if any(instance.phase is Phase.RESUMING for instance in local):
            return True
        needs_placement = self.plan.expected.missing or self.plan.placement_action
        return bool(local and needs_placement) and self.bidding != RoundPending()

    def plan_next_step(self, facts: DeploymentFacts, now: datetime) -> None:
        """Compute the next plan from these facts and the state of the private network."""
        if self.network.awaited:
            facts = replace(facts, unlinked=self.network.awaited)
        self.plan = reconcile(facts, now)
        self.idle = self.plan.empty

    def finish_step(self, now: datetime) -> None:
        """Request or commit the bids of the applied plan, then decide whether another step is needed."""
        plan = self.plan
        self.steps += 1
        if any(isinstance(action, Enqueue) for action in plan.actions) and not plan.placement_action:
            self.bidding = RoundPending()
        elif outcome := self.bidder.apply_placement_action(plan, now):
            self.bidding = outcome
        elif self.bidding != RoundPending():
            self.bidding = None

        # The plan predicts the next facts, which saves a query. It cannot predict bids, a rollback or a move.
        bids_changed = plan.placement_action is not None and self.bidding != RoundPending()
        update_changed = any(
            isinstance(action, RollBack | StartMove | CopyVolumes) for action in plan.actions
        )
        if self.steps == STEPS_MAX:
            self.idle = True
        elif bids_changed or update_changed:
            self.idle = False
        else:
            self.idle = reconcile(replace(plan.expected, bidding=self.bidding), now).empty

    def close(self, now: datetime) -> None:
        """Sync the private network with the last plan, and record whether the sweeps must revisit the deployment."""
        deployment = self.deployment
        if not self.plan.empty and deployment.has_subnet:
            self.network = sync_private_network(deployment, self.plan.expected, now)
        needs_sweep = bool(count_missing_standbys(self.plan.expected)) or self.network.timed
        if deployment.unreconciled != needs_sweep:
            deployment.unreconciled = needs_sweep
            Deployment.objects.filter(pk=deployment.pk).update(unreconciled=needs_sweep)


def _step_until_idle(runs: Sequence[ReconcileRun], *, holds_ledgers: bool = False) -> Sequence[ReconcileRun]:
    """Take steps until all deployments have to wait. Each iteration reads and writes their rows in bulk."""
    pending = sorted(runs, key=lambda run: run.deployment.created_at)
    now = timezone.now()
    _observe_and_plan(pending, now)
    batch_may_commit = len(runs) > 1 and any(
        run.bidding != RoundPending() or run.may_commit_late for run in runs
    )
    needs_ledgers = batch_may_commit or any(run.may_commit_late and not run.idle for run in runs)
    if needs_ledgers and not holds_ledgers:
        # Lock up front. Waiting for a ledger later, while holding rows that its holder needs, would deadlock.
        lock_for_commits([run.deployment for run in runs])
    # Such a batch holds the ledger locks, so it may cache its reads.
    with cache_reads() if batch_may_commit else nullcontext():
        while pending := [run for run in pending if not run.idle]:
            with batch_timeline_events():
                _apply_step([run for run in pending if not run.plan.placement_action], now)
                for run in [run for run in pending if run.plan.placement_action]:
                    _step_until_placed(run, now)
            now = timezone.now()
            _observe_and_plan([run for run in pending if not run.idle], now)
    for run in runs:
        run.close(now)
    return runs


def _observe_and_plan(runs: Sequence[ReconcileRun], now: datetime) -> None:
    observed = load_facts_in_bulk({run.deployment: run.bidding for run in runs}, now)
    for run, facts in zip(runs, observed, strict=True):
        run.network = sync_private_network(run.deployment, facts, now)
        run.plan_next_step(facts, now)


def _apply_step(runs: Sequence[ReconcileRun], now: datetime) -> None:
    apply_plans({run.deployment: run.plan for run in runs}, now)
    for run in runs:
        run.finish_step(now)


def _step_until_placed(run: ReconcileRun, now: datetime) -> None:
    """Take the steps of one deployment until it is placed or has to wait.

    Deployments are placed one at a time, so that the bids for the next one account for what this one committed.
    """
    while not run.idle:
        _apply_step([run], now)
        if run.idle or run.bidding in (None, RoundPending()):
            return
        now = timezone.now()
        if isinstance(run.bidding, RoundWon) and len(run.plan.actions) == 1:
            # A bid request changes no instance and no part, so the facts need not be reloaded.
            run.plan_next_step(
                replace(run.plan.expected, bidding=run.bidding, round=run.deployment.attempt), now
            )
        else:
            _observe_and_plan([run], now)


def list_advanceable_deployments(node: Node, now: datetime) -> list[str]:
    """Return the node's deployments that may be able to advance, except those that run or start normally."""
    instances = Allocation.objects.filter(deployment=OuterRef("pk"))
    alive = instances.exclude(status__in=states.ALLOCATION_TERMINAL)
    unfinished = Deployment.objects.filter(orchestrator=node, status__in=states.UNFINISHED)
    steady = (
        Q(desired=Desired.RUN, unreconciled=False, waits_for_machine=None)
        & Exists(alive)
        & ~Exists(alive.filter(spare=True))
    )
    waiting = unfinished.exclude(steady & Q(status=states.RUNNING))
    if not NUMBERS.restore_provisioning_s:
        # If all instances are starting locally, the engine has nothing to do before the deadline.
        not_starting = instances.filter(~Q(status=Status.PENDING, node__site="") | Q(execution_id=""))
        starting = Q(status=states.PROVISIONING, running_at=None, deadline_at__gt=now)
        waiting = waiting.exclude(steady & starting & ~Exists(not_starting))
    # Queued deployments are left out too: `queue.select_next_in_queue` returns them when it is their turn.
    waiting = waiting.exclude(build_queued_filter() & Q(queue_until__gt=now))
    waiting = waiting.exclude(awaits=True, desired=Desired.RUN)
    return list(waiting.order_by("created_at").values_list("pk", flat=True))


def list_silent_site_deployments(now: datetime) -> list[str]:
    """Return the deployments that wait to be placed again, or have a part on a site that may be lost."""
    silent = Part.objects.filter(heard_at__lt=now - LOST_TIMEOUT - F("slack")).exclude(state=PartState.ENDED)
    rows = Deployment.objects.filter(site="", status__in=states.UNFINISHED)
    return _list_ids_oldest_first(
        rows.filter(Q(status=states.UPDATING) | Q(pk__in=silent.values("deployment")))
    )


def list_lost_node_deployments(now: datetime) -> list[str]:
    """Return the deployments with instances on nodes that have been lost for longer than their lease."""
    nodes = list(Node.objects.filter(lost_at__lt=now - timedelta(seconds=NUMBERS.part_lost_s)))
    if not nodes:
        return []
    rows = Allocation.objects.filter(node__in=nodes).exclude(status__in=states.ALLOCATION_TERMINAL)
    return _list_ids_oldest_first(Deployment.objects.filter(pk__in=rows.values("deployment")))


def list_expired_jobs(now: datetime) -> list[str]:
    """Return the jobs whose lease or commit has expired, or whose orchestrator may have been silent for too long."""
    held = Allocation.objects.filter(deployment=OuterRef("pk"), desired=Desired.HOLD, status=Status.PENDING)
    expired = Case(When(Exists(held), committed_until__lt=now, then=True), default=False)
    rows = Job.objects.filter(deployment__status__in=states.UNFINISHED, deployment__desired=Desired.RUN)
    annotated = rows.annotate(leased=Exists(list_leased_instances(OuterRef("pk"))), commit_over=expired)
    jobs = list(annotated.only("site", "confirmed_at", "lease_s", "offline_limit_s", "budget_s"))
    ended = get_site_context().parted if jobs else ()
    due = []
    for job in jobs:
        silent_s = (now - job.confirmed_at).total_seconds()
        if (
            job.commit_over
            or job.site in ended
            or find_pause_reason(silent_s, job.offline_limit_s, job.budget_s)
            or (job.leased and 0 < job.lease_s < silent_s)
        ):
            due.append(job.pk)
    return due


def _list_ids_oldest_first(rows: QuerySet[Deployment]) -> list[str]:
    return list(rows.order_by("created_at").values_list("pk", flat=True))


def complete_drain_if_empty(node: Node) -> None:
    """Complete the node's drain, if nothing runs there any more."""
    if node.draining_at is not None and node.drained_at is None:
        mark_drained_if_empty(node, timezone.now())


def handle_freed_resources(node: Node) -> None:
    """Complete a drain and advance queued deployments, where that is now possible."""
    complete_drain_if_empty(node)
    if not queue.list_queued_deployments(node).exists():
        return
    candidates = queue.select_next_in_queue(node, usage_of(node))
    for deployment_id in candidates.fitting:
        deployment_advance(deployment_id, has_room=True)
    for deployment_id in candidates.doubtful:
        deployment_advance(deployment_id)


def handle_freed_remote_capacity(node_id: UUID) -> None:
    """Let the head of the queue request bids at once, because this site's work has freed capacity on another site."""
    for deployment_id in queue.select_first_for_rebid(node_id):
        deployment_advance(deployment_id, has_room=True)


def on_resources_freed(sender: Any, node_id: UUID, **_: Any) -> None:
    """Wake a worker if a deployment or a drain waits for the freed resources."""
    draining = Node.objects.filter(pk=node_id, drained_at=None).exclude(draining_at=None)
    if queue.has_queued_deployments() or draining.exists():
        enqueue_on_commit(RESOURCES_FREED_TASK, str(node_id), queue="orchestrator")


def sync_private_network(deployment: Deployment, facts: DeploymentFacts, now: datetime) -> SubnetOutcome:
    """Update the private network's plan, and notify the sites. A deployment on one machine costs no query.

    The result affects the engine in one way only: new instances may have to wait for the network.
    """
    if facts.job is not None:
        if facts.ended:
            accept_network_plan(deployment, None, now)
        return SubnetOutcome()
    # A stopping instance may still need the others, so the network stays unchanged until all have ended.
    stopping = facts.desired is Desired.STOP and not facts.ended
    if stopping or not (deployment.has_subnet or _may_need_subnet(deployment, facts)):
        return SubnetOutcome()
    sync_result = reconcile_subnet(deployment, now)
    resend_parts(deployment, sync_result.tell, now)
    return sync_result


def _may_need_subnet(deployment: Deployment, facts: DeploymentFacts) -> bool:
    machines = {instance.machine.id for instance in facts.live}
    if len(machines) != 1:
        return len(machines) > 1
    ensemble = find_readable_ensemble(deployment.version_id)
    return bool(ensemble and ensemble.subnet_join)
