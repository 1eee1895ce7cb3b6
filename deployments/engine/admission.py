"""Admits a job's instances at a provider. New ones need a bid; ended ones must pass the checks of a bid again.

The ensemble in a message applies only to the instances that the message creates. Each instance keeps that version, so
a later message changes neither what it runs nor how much quota it uses.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.bids.rules.request import parse_max_runtime_s, to_ledger_resources
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.predecessors import verify_outdated_instances, verify_predecessors
from deployments.costs.services.coverage import require_contract_coverage
from deployments.engine import instances
from deployments.engine.desired_state import reopen_deployment
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Deployment, Job
from deployments.placement.choice import to_priced_bids
from deployments.placement.commit import commit_placement
from deployments.quotas.services import load_deployment_demand, require_quota
from deployments.remote.messages import INSTANCES_MAX, PartHeader, WantedInstance
from deployments.remote.rules import merge_offline_limits
from deployments.remote.services import bids, jobs
from deployments.rules.demand import LASTS, Demand
from deployments.rules.events import EventKind
from deployments.rules.states import COMMITTING, Desired
from deployments.rules.versions import extract_allocations
from deployments.services.timeline import record_timeline_event
from deployments.statements.requests import AskedForBy
from deployments.statements.status import CapacityReserved
from deployments.versions.selectors import load_instance_ensembles
from deployments.versions.services import add_version_if_changed, create_version
from deployments.volumes.site_selectors import require_hosted_volumes
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.machines.rules.succession import Predecessors, compute_resource_excess, compute_resource_maximum
from node.machines.services.ledger import list_lender_allocation_ids
from node.models import Node


def admit_new_instances(
    invoker: Identity,
    deployment: Deployment | None,
    message: PartHeader,
    ensemble: Ensemble | None,
    nonce: int,
    held: Sequence[WantedInstance],
    now: datetime,
) -> Deployment:
    """Commit the new instances of one round, for which this site must have bid. Return the job, which may be new."""
    nodes: dict[str, str] = {}
    if ensemble is not None:
        nodes = {name: node.name for node in ensemble.nodes.values() for name in node.allocations}
    if ensemble is None or not all(instance.name in nodes for instance in held):
        raise Refusal("invalid_request", "Ensemble does not have every allocation of Instances", status=400)
    if deployment is not None and deployment.delete_wanted:
        deployment.delete()
        deployment = None
    new_part = extract_allocations(ensemble, [instance.name for instance in held])
    chosen = bids.ChosenBids(
        message.ensemble_id, nonce, {nodes[instance.name]: instance.peer for instance in held}
    )
    redeemed, request = bids.redeem_bids(invoker, chosen, new_part, now)
    providers = {name: bid.node for name, bid in redeemed.items()}
    terms = {priced.ensemble_node: priced.terms for priced in to_priced_bids(redeemed.values())}
    require_hosted_volumes(invoker, message.volumes)

    lasts_s = parse_max_runtime_s(request.request)  # the ensemble does not include the runtime
    change = verify_outdated_instances(request)
    staying, outgoing = [], []
    if deployment is not None:
        _require_reportable(deployment, held)
        kept = list(_select_unretired_instances(deployment))
        staying = load_instance_ensembles(row for row in kept if row.pk not in change.outdated)
        outgoing = load_instance_ensembles(row for row in kept if row.pk in change.outdated)
        lasts_s = _find_announced_runtime_s(deployment) or lasts_s
    demand = _sum_demand([*staying, new_part], lasts_s)
    predecessors = verify_predecessors(request, message.person)
    require_quota(invoker, demand, without=message.ensemble_id, predecessors=predecessors)
    if deployment is not None and outgoing:
        # Count the larger of both versions, so that a job cannot evade its quota by declaring instances outdated.
        old_total = sum_resource_amounts(_sum_demand([*staying, *outgoing], None).parts)
        new_total = sum_resource_amounts(demand.parts)
        demand = replace(demand, parts=(compute_resource_maximum(old_total, new_total),))
        admitted_total = sum_resource_amounts(load_deployment_demand(deployment).parts)
        if compute_resource_excess(old_total, admitted_total) != Resources():
            require_quota(invoker, demand, without=message.ensemble_id, predecessors=predecessors)
    # All bids of a round are under the same contract.
    if did := next(iter(terms.values())).contract:
        parts = [to_ledger_resources(spec.resources) for spec in new_part.allocations.values()]
        require_contract_coverage(
            did, parts, Predecessors(frozenset(predecessors), outdated=change.outdated), now
        )

    if deployment is None:
        deployment = _create_job(invoker, message, ensemble, next(iter(providers.values())), now)
    else:
        continue_job(deployment, message, now)
        add_version_if_changed(deployment, ensemble, author=invoker.did)
    deployment.attempt, deployment.predecessors = held[0].round, predecessors
    deployment.demand, deployment.only_tasks = demand.document(), ensemble.only_tasks
    deployment.metadata = dict(ensemble.metadata)  # another version may have another commit
    deployment.save(update_fields=["attempt", "predecessors", "demand", "only_tasks", "metadata"])
    # Keep all allocations in the ensemble, because start levels also depend on those that already run.
    placed = replace(ensemble, nodes=new_part.nodes)
    attempts = {instance.name: instance.attempts for instance in held}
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
    record_timeline_event(
        deployment, EventKind.COMMIT, CapacityReserved(len(held), str(invoker)), actor=invoker.did
    )
    return deployment


def readmit_ended_instances(
    invoker: Identity, deployment: Deployment, message: PartHeader, rows: Sequence[Allocation], now: datetime
) -> None:
    """Restart ended instances at their orchestrator's request. Raise Refusal if this site cannot."""
    require_hosted_volumes(invoker, message.volumes)
    restart_ended_instances(deployment, rows, AskedForBy(str(invoker)), now)


def restart_ended_instances(
    deployment: Deployment, rows: Sequence[Allocation], reason: Statement, now: datetime
) -> None:
    """Commit capacity for ended instances and restart them. Raise Refusal if this site would not bid for them now."""
    bids.require_would_bid(deployment.owner, deployment, rows)
    require_quota(deployment.owner, load_deployment_demand(deployment), without=deployment.pk)
    for row in rows:
        instances.request_next_attempt(deployment, row, reason, now)
    instances.resume_ended(deployment, Allocation.objects.filter(pk__in=[row.pk for row in rows]), now)


def continue_job(deployment: Deployment, message: PartHeader, now: datetime) -> None:
    """Prepare a job for more work. Reopen it if it has ended; raise a temporary Refusal while it is stopping."""
    if deployment.completed_at is not None:
        reopen_deployment(deployment, _clamp_deadline(message, now))
        Job.objects.filter(pk=deployment.pk).update(lapsed=False, confirmed_at=now)
    elif deployment.stopping:
        raise jobs.build_job_ending_refusal(message.epoch)
    elif not _find_announced_runtime_s(deployment):  # an announced runtime counts from the deadline
        deployment.deadline_at = _clamp_deadline(message, now)
    deployment.person = deployment.person or message.person
    deployment.save(update_fields=["deadline_at", "person"])


def require_lenders_retired(rows: Sequence[Allocation]) -> None:
    """Raise Refusal if instances would run on capacity borrowed from instances that are not retired yet."""
    lenders = list_lender_allocation_ids([row.pk for row in rows if row.blocked_by])
    if lender := Allocation.objects.filter(pk__in=lenders).exclude(desired=Desired.RETIRE).first():
        detail = f"{lender.instance_name} still holds the capacity of an instance that is to run"
        raise Refusal("room_borrowed", detail, status=409, hint="retire it first")


def recompute_job_demand(deployment: Deployment) -> None:
    """Recompute a job's quota usage from its unretired instances. The usage never grows here."""
    demand = _sum_demand(
        load_instance_ensembles(_select_unretired_instances(deployment)), deployment.demand.get(LASTS)
    )
    remaining = sum_resource_amounts(demand.parts)
    admitted = sum_resource_amounts(load_deployment_demand(deployment).parts)
    # During an update, the job has instances of two versions.
    double_counted = compute_resource_excess(remaining, admitted)
    if double_counted != Resources():
        demand = replace(demand, parts=(compute_resource_excess(remaining, double_counted),))
    deployment.demand = demand.document()
    deployment.save(update_fields=["demand"])


def _find_announced_runtime_s(deployment: Deployment) -> float | None:
    """Return the maximum runtime that an unfinished job announced, which may have let it skip the queue."""
    return deployment.demand.get(LASTS) if deployment.completed_at is None else None


def _select_unretired_instances(deployment: Deployment) -> QuerySet[Allocation]:
    return deployment.instances.exclude(desired=Desired.RETIRE).only("name", "version", "round")


def _sum_demand(ensembles: Iterable[Ensemble], lasts_s: float | None) -> Demand:
    demands = [compute_demand(ensemble) for ensemble in ensembles]
    return Demand(
        tuple(part for demand in demands for part in demand.parts),
        frozenset(port for demand in demands for port in demand.static),
        sum(demand.dynamic for demand in demands),
        frozenset(name for demand in demands for name in demand.executors),
        lasts_s,
    )


def _require_reportable(deployment: Deployment, held: Sequence[WantedInstance]) -> None:
    """Raise Refusal unless the new instances fit into a report, and their round is not in use yet."""
    if deployment.instances.filter(round=held[0].round).exists():
        detail = f"round {held[0].round} has placed its instances here already"
        raise Refusal("no_bid", detail, status=409, hint="ask for bids again")
    if jobs.list_reportable_instances(deployment).count() + len(held) > INSTANCES_MAX:
        raise Refusal("too_many_instances", f"a part has at most {INSTANCES_MAX} instances", status=409)


def _create_job(
    invoker: Identity, message: PartHeader, ensemble: Ensemble, node: Node, now: datetime
) -> Deployment:
    deployment = Deployment.objects.create(
        id=message.ensemble_id,
        version=create_version(message.ensemble_id, 1, ensemble, author=invoker.did),
        owner=invoker,
        orchestrator=node,
        site=invoker.did,
        person=message.person,
        name=(message.name or ", ".join(ensemble.allocations))[:60],
        metadata=dict(ensemble.metadata),
        status=COMMITTING,
        deadline_at=_clamp_deadline(message, now),
    )
    next_at = now + timedelta(seconds=NUMBERS.job_report_s)
    Job.objects.create(
        deployment=deployment, site=invoker.did, epoch=message.epoch, confirmed_at=now, next_at=next_at
    )
    return deployment


def _clamp_deadline(message: PartHeader, now: datetime) -> datetime:
    """Return the message's deadline, capped like that of local users, because a job holds capacity until then."""
    if message.deadline is None:
        return now + timedelta(seconds=NUMBERS.deployment_deadline_s)
    return min(max(message.deadline, now), now + timedelta(seconds=NUMBERS.deployment_deadline_max_s))
