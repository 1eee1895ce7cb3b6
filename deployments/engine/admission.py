"""Gives room to the instances of a job. New ones need a bid, and ended ones what a bid would need now.

The ensemble of a message counts only for the instances that it creates. Each instance keeps that version, so a later
message changes neither what it runs nor what it counts for.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.services.cover import demand_cover
from deployments.engine import instances
from deployments.engine.wishes import reopen
from deployments.lifecycle.version.selectors import ensembles_of
from deployments.lifecycle.version.services import version_add, version_create
from deployments.models import Allocation, Deployment, Job
from deployments.placement.bids.rules.request import needed, runtime_of
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.predecessors import verified_outdated, verified_predecessors
from deployments.placement.quota.services import demand_in, enforce
from deployments.placement.services.choice import priced_of
from deployments.placement.services.commit import commit_placement
from deployments.remote.messages import INSTANCES_MAX, PartOf, WantedInstance
from deployments.remote.rules.offline import merge_offline_limits
from deployments.remote.services import bids, jobs
from deployments.rules.demand import LASTS, Demand
from deployments.rules.events import EventKind
from deployments.rules.states import COMMITTING, Desired
from deployments.rules.versions import only
from deployments.services.timeline import record
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.remote.selectors import demand_stored
from node.machine.rules.resources import Resources, sum_resource_amounts
from node.machine.rules.succession import Predecessors, compute_resource_excess, compute_resource_maximum
from node.machine.services.ledger import list_lender_allocation_ids
from node.models import Node


def admit(
    invoker: Identity,
    deployment: Deployment | None,
    asked: PartOf,
    ensemble: Ensemble | None,
    nonce: int,
    held: Sequence[WantedInstance],
    now: datetime,
) -> Deployment:
    """Commit the new instances of one round, for which this site must have bid. Return the job, which may be new."""
    nodes = (
        {name: node.name for node in ensemble.nodes.values() for name in node.allocations} if ensemble else {}
    )
    if ensemble is None or not all(one.name in nodes for one in held):
        raise Refusal("invalid_request", "Ensemble does not have every allocation of Instances", status=400)
    if deployment is not None and deployment.delete_wanted:
        deployment.delete()
        deployment = None
    bid_for = only(ensemble, [one.name for one in held])
    chosen = bids.Chosen(asked.ensemble_id, nonce, {nodes[one.name]: one.peer for one in held})
    taken, request = bids.bids_take(invoker, chosen, bid_for, now)
    providers = {name: bid.node for name, bid in taken.items()}
    terms = {one.ensemble_node: one.terms for one in priced_of(taken.values())}
    demand_stored(invoker, asked.volumes)
    lasts_s = runtime_of(request.request)  # the ensemble does not say how long it lasts
    change, staying, going = verified_outdated(request), [], []
    if deployment is not None:
        _refuse_unreportable(deployment, held)
        kept = list(_kept(deployment))
        staying = ensembles_of(row for row in kept if row.pk not in change.outdated)
        going = ensembles_of(row for row in kept if row.pk in change.outdated)
        lasts_s = _announced_s(deployment) or lasts_s
    demand = _demand([*staying, bid_for], lasts_s)
    predecessors = verified_predecessors(request, asked.person)
    enforce(invoker, demand, without=asked.ensemble_id, predecessors=predecessors)
    if deployment is not None and going:
        # The job counts with the larger of both versions, so it cannot heap up instances by calling them outdated.
        before = sum_resource_amounts(_demand([*staying, *going], None).parts)
        demand = replace(
            demand, parts=(compute_resource_maximum(before, sum_resource_amounts(demand.parts)),)
        )
        if compute_resource_excess(before, sum_resource_amounts(demand_in(deployment).parts)) != Resources():
            enforce(invoker, demand, without=asked.ensemble_id, predecessors=predecessors)
    # All bids of a round are under the same contract.
    if did := next(iter(terms.values())).contract:
        parts = [needed(spec.resources) for spec in bid_for.allocations.values()]
        demand_cover(did, parts, Predecessors(frozenset(predecessors), outdated=change.outdated), now)
    if deployment is None:
        deployment = _create(invoker, asked, ensemble, next(iter(providers.values())), now)
    else:
        go_on(deployment, asked, now)
        version_add(deployment, ensemble, author=invoker.did)
    deployment.attempt, deployment.predecessors = held[0].round, predecessors
    deployment.demand, deployment.only_tasks = demand.document(), ensemble.only_tasks
    deployment.save(update_fields=["attempt", "predecessors", "demand", "only_tasks"])
    # The levels of `depends_on` also count the allocations that run already.
    placed = replace(ensemble, nodes=bid_for.nodes)
    attempts = {one.name: one.attempts for one in held}
    commit_placement(
        deployment,
        placed,
        providers,
        None,
        attempts=attempts,
        change=change,
        spare=held[0].spare,
        terms=terms,
    )
    until = now + timedelta(seconds=NUMBERS.commit_lifetime_s)
    job = Job.objects.filter(pk=deployment.pk)
    limits_s = [
        *job.values_list("offline_limit_s", flat=True),
        *(bid.offline_limit_s for bid in terms.values()),
    ]
    job.update(committed_until=until, offline_limit_s=merge_offline_limits(limits_s))
    record(deployment, EventKind.COMMIT, f"committed for {invoker}", actor=invoker.did)
    return deployment


def readmit(
    invoker: Identity, deployment: Deployment, asked: PartOf, rows: Sequence[Allocation], now: datetime
) -> None:
    """Give ended instances room and their next attempts. Raise Refusal if this site would not bid for them now."""
    bids.refuse_declined(invoker, deployment, rows)
    demand_stored(invoker, asked.volumes)
    enforce(invoker, demand_in(deployment), without=deployment.pk)
    for row in rows:
        instances.again(deployment, row, f"asked for by {invoker}", now)
    instances.resume(deployment, Allocation.objects.filter(pk__in=[row.pk for row in rows]), now)


def go_on(deployment: Deployment, asked: PartOf, now: datetime) -> None:
    """Let a job take more work: open it again if it has ended, and refuse for a moment if it is ending."""
    if deployment.completed_at is not None:
        reopen(deployment, _deadline(asked, now))
        Job.objects.filter(pk=deployment.pk).update(lapsed=False, confirmed_at=now)
    elif deployment.stopping:
        raise jobs.ending(asked.epoch)
    elif not _announced_s(deployment):  # that time counts from the deadline
        deployment.deadline_at = _deadline(asked, now)
    deployment.person = deployment.person or asked.person
    deployment.save(update_fields=["deadline_at", "person"])


def refuse_early(rows: Sequence[Allocation]) -> None:
    """Raise Refusal if instances are to run in room that they have borrowed from others which are not retired."""
    lenders = list_lender_allocation_ids([row.pk for row in rows if row.in_way])
    if lender := Allocation.objects.filter(pk__in=lenders).exclude(desired=Desired.RETIRE).first():
        detail = f"{lender.instance_name} still holds the room of an instance that is to run"
        raise Refusal("room_borrowed", detail, status=409, hint="retire it first")


def recount(deployment: Deployment) -> None:
    """Let a job count for its site's quota with the instances that are not retired, and with no more than before."""
    demand = _demand(ensembles_of(_kept(deployment)), deployment.demand.get(LASTS))
    left = sum_resource_amounts(demand.parts)
    # In the middle of an update, it has instances of two versions.
    if (
        twice := compute_resource_excess(left, sum_resource_amounts(demand_in(deployment).parts))
    ) != Resources():
        demand = replace(demand, parts=(compute_resource_excess(left, twice),))
    deployment.demand = demand.document()
    deployment.save(update_fields=["demand"])


def _announced_s(deployment: Deployment) -> float | None:
    """Return after which time an unfinished job must have ended. It may have passed the queue for that."""
    return deployment.demand.get(LASTS) if deployment.completed_at is None else None


def _kept(deployment: Deployment) -> QuerySet[Allocation]:
    return deployment.instances.exclude(desired=Desired.RETIRE).only("name", "version", "round")


def _demand(ensembles: Iterable[Ensemble], lasts_s: float | None) -> Demand:
    each = [demand_of(one) for one in ensembles]
    return Demand(
        tuple(part for one in each for part in one.parts),
        frozenset(port for one in each for port in one.static),
        sum(one.dynamic for one in each),
        frozenset(name for one in each for name in one.executors),
        lasts_s,
    )


def _refuse_unreportable(deployment: Deployment, held: Sequence[WantedInstance]) -> None:
    """Raise Refusal unless a report can list the new instances, and tell them from the others."""
    if deployment.instances.filter(round=held[0].round).exists():
        detail = f"round {held[0].round} has placed its instances here already"
        raise Refusal("no_bid", detail, status=409, hint="ask for bids again")
    if jobs.reported(deployment).count() + len(held) > INSTANCES_MAX:
        raise Refusal("too_many_instances", f"a job has at most {INSTANCES_MAX} instances", status=409)


def _create(invoker: Identity, asked: PartOf, ensemble: Ensemble, node: Node, now: datetime) -> Deployment:
    deployment = Deployment.objects.create(
        id=asked.ensemble_id,
        version=version_create(asked.ensemble_id, 1, ensemble, author=invoker.did),
        owner=invoker,
        orchestrator=node,
        site=invoker.did,
        person=asked.person,
        name=(asked.name or ", ".join(ensemble.allocations))[:60],
        metadata=dict(ensemble.metadata),
        status=COMMITTING,
        deadline_at=_deadline(asked, now),
    )
    next_at = now + timedelta(seconds=NUMBERS.job_report_s)
    Job.objects.create(
        deployment=deployment, site=invoker.did, epoch=asked.epoch, confirmed_at=now, next_at=next_at
    )
    return deployment


def _deadline(asked: PartOf, now: datetime) -> datetime:
    """Return the deadline of a message, at most as late as this site's own people may ask for: it holds room."""
    if asked.deadline is None:
        return now + timedelta(seconds=NUMBERS.deployment_deadline_s)
    return min(max(asked.deadline, now), now + timedelta(seconds=NUMBERS.deployment_deadline_max_s))
