"""The engine's loop: observe, reconcile, apply, until the deployments have to wait.

Any number of processes may call it at any time. It locks the deployments' rows, reads and writes only rows, and wakes
workers after the commit. A repeated call is harmless, so a lost message only delays a deployment until the next sweep.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from datetime import datetime

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.paging import prefix_related_fields
from capabilities.rules.snapshot import cache_reads
from deployments.access.subnet.orchestrator import SubnetOutcome
from deployments.engine.apply import apply_plans
from deployments.engine.bidding import Bidder
from deployments.engine.facts import BiddingState, DeploymentFacts, RoundPending, RoundWon
from deployments.engine.network import sync_private_network
from deployments.engine.observe import load_facts_in_bulk
from deployments.engine.plan import CopyVolumes, Enqueue, RollBack, StartMove, StepPlan
from deployments.engine.reconcile import STEPS_MAX, reconcile
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.standby import count_missing_standbys
from deployments.models import LOCK_ORDER, Deployment
from deployments.placement.services.commit import lock_for_commits
from deployments.rules import states
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import batch_timeline_events
from node.logger.rules.context import with_log_id
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.outside import OUTSIDE
from node.wake import enqueue_on_commit


@with_log_id("deployment")
def deployment_advance(deployment_id: str, *, has_room: bool = False) -> str:
    """Take all steps that are possible now; return the new status, empty if the deployment does not exist.

    `has_room`: a node of this site has room for it now, so it asks for bids without waiting for its next round.
    """
    return advance_deployments([deployment_id], has_room=has_room).get(deployment_id, "")


def advance_deployments(deployment_ids: Collection[str], *, has_room: bool = False) -> dict[str, str]:
    """Advance deployments together, and return their statuses. They get their room in the order of submission."""
    rows = Deployment.objects.filter(pk__in=deployment_ids).order_by()
    statuses, placing, plain, successors = dict[str, str](), list[str](), list[str](), list[str]()
    for key, status, site, update, predecessors in rows.values_list(
        "pk", "status", "site", "update", "predecessors"
    ):
        if predecessors and len(deployment_ids) > 1:
            successors.append(key)
        else:
            (placing if status in states.PLACING and not site and not update else plain).append(key)
    if plain:
        with transaction.atomic():
            runs = _step_until_idle(
                [ReconcileRun(row, Bidder(row), RoundPending()) for row in _lock_deployments(plain)]
            )
        statuses |= {run.deployment.pk: run.deployment.status for run in runs}
        placing += [run.deployment.pk for run in runs if run.needs_bids]
    if placing:
        # Measuring the machine may take a second, and with SQLite a transaction makes all writers wait.
        usage = OUTSIDE.probe.usage() if OUTSIDE.probe is not None else None
        with transaction.atomic():
            locked = _lock_deployments(placing, to_place=True)
            runs = _step_until_idle(
                [ReconcileRun(row, Bidder(row, usage, has_capacity=has_room), None) for row in locked]
            )
        statuses |= {run.deployment.pk: run.deployment.status for run in runs}
    # These lock their predecessors, too. With other deployments in their hand, that could deadlock.
    return statuses | {key: deployment_advance(key, has_room=has_room) for key in successors}


def lock_deployment(deployment_id: str, *, to_place: bool = False) -> Deployment | None:
    """Return a deployment, locked until the transaction ends. Everybody locks it before its other rows."""
    return next(iter(_lock_deployments([deployment_id], to_place=to_place)), None)


def _lock_deployments(deployment_ids: Collection[str], *, to_place: bool = False) -> QuerySet[Deployment]:
    rows = Deployment.objects.select_for_update(of=("self",), no_key=True).order_by(*LOCK_ORDER)
    rows = rows.filter(pk__in=deployment_ids)
    if not to_place:
        return rows.defer("demand", "metadata")
    joined = rows.select_related("owner", "orchestrator__identity")
    return joined.defer("metadata", *prefix_related_fields("orchestrator", NODE_DOCUMENTS))


def advance_without_bids(deployment: Deployment) -> None:
    """Take the steps that follow from a wish, in the transaction that has written it. A worker asks for bids.

    Raise Refusal if a node has no room for what is to start again.
    """
    if _step_until_idle([ReconcileRun(deployment, Bidder(deployment), RoundPending())])[0].needs_bids:
        enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")


@dataclass(eq=False)
class ReconcileRun:
    """The steps of one locked deployment. `bidding` is what they know of its bids; Waiting: they ask for none."""

    deployment: Deployment
    bidder: Bidder
    bidding: BiddingState
    plan: StepPlan = field(init=False)
    network: SubnetOutcome = field(default_factory=SubnetOutcome)
    steps: int = 0
    at_rest: bool = False

    @property
    def needs_bids(self) -> bool:
        """Whether it lacks a place after its last plan."""
        facts = self.plan.expected
        placing = facts.status in states.PLACING and facts.job is None
        return (placing and (facts.update is None or bool(facts.missing))) or bool(
            count_missing_standbys(facts)
        )

    @property
    def may_commit_late(self) -> bool:
        """Whether the steps that begin with its plan may commit after they have released or committed other lines."""
        local = [instance for instance in self.plan.facts.instances if not instance.site]
        bids = (self.plan.expected.missing or self.plan.placement_action) and self.bidding != RoundPending()
        return bool(local and bids) or any(instance.phase is Phase.RESUMING for instance in local)

    def plan_next_step(self, facts: DeploymentFacts, now: datetime) -> None:
        """Make its next plan."""
        awaited = self.network.awaited
        self.plan = reconcile(replace(facts, unlinked=awaited) if awaited else facts, now)
        self.at_rest = self.plan.empty

    def finish_step(self, now: datetime) -> None:
        """Ask for the bids of its applied plan, or commit them. Then find out whether another step may follow."""
        plan, self.steps = self.plan, self.steps + 1
        if any(isinstance(action, Enqueue) for action in plan.actions) and not plan.placement_action:
            self.bidding = RoundPending()
        else:
            self.bidding = self.bidder.apply_placement_action(plan, now) or (
                RoundPending() if self.bidding == RoundPending() else None
            )
        # Unless bids, another version or a move have brought news, the plan knows the next facts.
        facts_changed = (plan.placement_action and self.bidding != RoundPending()) or any(
            isinstance(action, RollBack | StartMove | CopyVolumes) for action in plan.actions
        )
        foreseen = not facts_changed and reconcile(replace(plan.expected, bidding=self.bidding), now).empty
        self.at_rest = foreseen or self.steps == STEPS_MAX

    def close(self, now: datetime) -> None:
        """Let the network follow the last plan. Mark a deployment that the sweeps must not leave alone."""
        deployment = self.deployment
        if not self.plan.empty and deployment.has_subnet:
            self.network = sync_private_network(deployment, self.plan.expected, now)
        if deployment.unreconciled != (
            seeking := bool(count_missing_standbys(self.plan.expected)) or self.network.timed
        ):
            deployment.unreconciled = seeking
            Deployment.objects.filter(pk=deployment.pk).update(unreconciled=seeking)


def _step_until_idle(runs: Sequence[ReconcileRun]) -> Sequence[ReconcileRun]:
    """Take steps until all deployments have to wait. Each round reads the rows of all at once, and writes them so."""
    pending = sorted(runs, key=lambda run: run.deployment.created_at)
    _observe_and_plan(pending, now := timezone.now())
    shared = len(runs) > 1 and any(run.bidding != RoundPending() or run.may_commit_late for run in runs)
    if shared or any(run.may_commit_late and not run.at_rest for run in runs):
        lock_for_commits([run.deployment for run in runs])
    # With the ledgers in its hand, a batch may rely on what it has read.
    with cache_reads() if shared else nullcontext():
        while pending := [run for run in pending if not run.at_rest]:
            with batch_timeline_events():
                _apply_step([run for run in pending if not run.plan.placement_action], now)
                for run in [run for run in pending if run.plan.placement_action]:
                    _step_until_placed(run, now)
            _observe_and_plan([run for run in pending if not run.at_rest], now := timezone.now())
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
    """Take the steps of one deployment until it has its room or waits for it. The bids of the next one count that."""
    while not run.at_rest:
        _apply_step([run], now)
        if run.at_rest or run.bidding in (None, RoundPending()):
            return
        now = timezone.now()
        if (
            isinstance(run.bidding, RoundWon) and len(run.plan.actions) == 1
        ):  # bids change no instance and no part
            run.plan_next_step(
                replace(run.plan.expected, bidding=run.bidding, round=run.deployment.attempt), now
            )
        else:
            _observe_and_plan([run], now)
