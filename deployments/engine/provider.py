"""A provider takes what an orchestrator wants of it as the wishes of its job, and reconciles that like any deployment.

Release 0.3 sends the whole wanted part (`part_accept`). Earlier ones commit and start a part in two messages.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocation.services.lifecycle import allocations_stop
from deployments.bids.rules.request import runtime_of
from deployments.bids.services.bidding import demand_of
from deployments.bids.services.predecessors import verified_predecessors
from deployments.engine import instances
from deployments.engine.advance import advance_without_bids, locked
from deployments.engine.wishes import reopen
from deployments.ensemble import parse_document
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Deployment, Job
from deployments.placement.services.commit import commit_placement, promise_again
from deployments.quota.services import demand_in, enforce
from deployments.remote.messages import AllocateRequest, CommitRequest, PartOf, PartRequest, WantedInstance
from deployments.remote.rules.wishes import ORDER, starts_again, wish_taken
from deployments.remote.services import jobs
from deployments.rules import states
from deployments.rules.failures import REFUSED
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.rules.versions import narrowed
from deployments.services.stop import stop_ask
from deployments.services.timeline import record
from deployments.version.services import version_add, version_create
from deployments.volume.remote.selectors import demand_stored
from node.models import Node


def part_accept(invoker: Identity, asked: PartRequest, now: datetime) -> Deployment:
    """Make a job what its orchestrator wants. A message of a generation that it has reached changes nothing.

    Raise Refusal, and change nothing, if a new instance cannot be committed. An instance that cannot start again fails.
    """
    ensemble = parse_document(asked.ensemble).required() if asked.ensemble else None
    with transaction.atomic():
        deployment, job = _known(invoker, asked)
        if deployment is not None and job is not None and asked.generation <= job.generation:
            return deployment
        rows = {(row.name, row.round): row for row in _rows(deployment)}
        new = [one for one in asked.instances if one.desired is Desired.HOLD and one.key not in rows]
        for number in sorted({one.round for one in new}):
            held = [one for one in new if one.round == number]
            deployment = _hold(invoker, deployment, asked, ensemble, number, held, now)
        if deployment is None:
            raise jobs.not_found(asked.ensemble_id)
        job_values = {"epoch": asked.epoch, "generation": asked.generation, "lease_s": asked.lease_s}
        Job.objects.filter(pk=deployment.pk).update(**job_values, over=False)
        _take_wishes(invoker, deployment, asked, rows, now)
        if ensemble is not None and not deployment.stopping:
            version_add(deployment, ensemble, author=invoker.did)
        if deployment.completed_at is None and all(one.desired is Desired.STOP for one in asked.instances):
            stop_ask(deployment, f"ended by {invoker}")
            deployment.desired = Desired.STOP
        advance_without_bids(deployment)
    return deployment


def job_commit(invoker: Identity, asked: CommitRequest, now: datetime) -> Deployment:
    """Commit what was bid as a whole job; a repeated request changes nothing."""
    ensemble = parse_document(asked.ensemble).required()
    if set(ensemble.nodes) != set(asked.nodes):
        raise Refusal(
            "invalid_request", "Nodes does not have the same names as the ensemble's nodes", status=400
        )
    with transaction.atomic():
        deployment, job = _known(invoker, asked)
        if deployment is not None and job is not None and job.epoch == asked.epoch:
            if deployment.status in states.TERMINAL or deployment.stopping:
                raise jobs.stale(asked.epoch, job.epoch)
            return deployment
        held = [
            WantedInstance(
                name=name,
                round=asked.epoch,
                peer=asked.nodes[node.name],
                desired=Desired.HOLD,
                attempts=asked.attempts.get(name, 0),
            )
            for node in ensemble.nodes.values()
            for name in node.allocations
        ]
        if deployment is not None:
            deployment.instances.update(desired=Desired.RETIRE)
        deployment = _hold(invoker, deployment, asked, ensemble, asked.nonce, held, now)
        Job.objects.filter(pk=deployment.pk).update(epoch=asked.epoch, generation=0, lease_s=0, over=False)
        advance_without_bids(deployment)
    return deployment


def job_allocate(invoker: Identity, asked: AllocateRequest, now: datetime) -> Deployment:
    """Start a job that was committed as a whole; a repeated request changes nothing."""
    with transaction.atomic():
        deployment, job = jobs.job_of(invoker, asked.ensemble_id, asked.epoch, lock=True)
        rows = deployment.instances.filter(round=job.epoch)
        ending = deployment.stopping or deployment.status in states.TERMINAL
        if rows.exclude(execution_id="").exists() or not (
            ending or rows.filter(desired=Desired.HOLD).exists()
        ):
            return deployment
        if ending or (job.committed_until is not None and job.committed_until < now):
            raise Refusal(
                "commit_expired",
                f"the commit for ensemble {asked.ensemble_id[:8]} has expired",
                status=409,
                hint="ask for bids again",
            )
        _run(deployment, rows, asked.environment, now)
        Job.objects.filter(pk=job.pk).update(lease_s=asked.lease_s, confirmed_at=now)
        advance_without_bids(deployment)
    return deployment


def _known(invoker: Identity, asked: PartOf) -> tuple[Deployment | None, Job | None]:
    """Return the locked job of this ensemble, if there is one. Raise Refusal unless the message may change it."""
    deployment = locked(asked.ensemble_id)
    if deployment is None:
        return None, None
    job = Job.objects.filter(pk=deployment.pk, site=invoker.did).first()
    if job is None:
        raise Refusal(
            "id_taken",
            f"ensemble {deployment.pk[:8]} exists here, but does not belong to {invoker}",
            status=409,
            hint="an ensemble's id is made of its orchestrator's peer id and a UUID",
        )
    if job.epoch > asked.epoch:
        raise jobs.stale(asked.epoch, job.epoch)
    if job.epoch < asked.epoch and deployment.status not in states.TERMINAL:
        raise _ending(job.epoch)  # the answer to its next report ends it
    return deployment, job


def _ending(epoch: int) -> Refusal:
    detail = f"the job of round {epoch} is being stopped"
    return Refusal("previous_epoch_ending", detail, status=409, hint="ask again in a moment")


def _rows(deployment: Deployment | None) -> QuerySet[Allocation]:
    return deployment.instances.select_related("node") if deployment else Allocation.objects.none()


def _hold(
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
    bid_for = narrowed(ensemble, [one.name for one in held], {})
    peers = {nodes[one.name]: one.peer for one in held}
    providers, request = jobs.bids_take(invoker, jobs.Asked(asked.ensemble_id, nonce, peers), bid_for, now)
    demand_stored(invoker, asked.volumes)
    demand = replace(demand_of(ensemble), lasts_s=runtime_of(request.request))  # the ensemble does not say it
    predecessors = verified_predecessors(request, asked.person)
    enforce(invoker, demand, without=asked.ensemble_id, predecessors=predecessors)
    if deployment is not None and deployment.delete_wanted:
        deployment.delete()
        deployment = None
    if deployment is None:
        deployment = _create(invoker, asked, ensemble, next(iter(providers.values())), now)
    else:
        _go_on(deployment, asked, now)
        version_add(deployment, ensemble, author=invoker.did)
    deployment.attempt, deployment.predecessors = held[0].round, predecessors
    deployment.demand, deployment.only_tasks = demand.document(), ensemble.only_tasks
    deployment.save(update_fields=["attempt", "predecessors", "demand", "only_tasks"])
    commit_placement(deployment, bid_for, providers, None, attempts={one.name: one.attempts for one in held})
    Job.objects.filter(pk=deployment.pk).update(
        committed_until=now + timedelta(seconds=NUMBERS.commit_lifetime_s)
    )
    record(deployment, "commit", f"committed for {invoker}", actor=invoker.did)
    return deployment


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
        status=states.COMMITTING,
        deadline_at=_deadline(asked, now),
    )
    next_at = now + timedelta(seconds=NUMBERS.job_report_s)
    Job.objects.create(
        deployment=deployment, site=invoker.did, epoch=asked.epoch, confirmed_at=now, next_at=next_at
    )
    return deployment


def _deadline(asked: PartOf, now: datetime) -> datetime:
    return asked.deadline or now + timedelta(seconds=NUMBERS.deployment_deadline_s)


def _go_on(deployment: Deployment, asked: PartOf, now: datetime) -> None:
    """Let a job take more work: open it again if it has ended, and refuse for a moment if it is ending."""
    if deployment.completed_at is not None:
        reopen(deployment, _deadline(asked, now))
        Job.objects.filter(pk=deployment.pk).update(lapsed=False, confirmed_at=now)
    elif deployment.stopping:
        raise _ending(asked.epoch)
    deployment.deadline_at, deployment.person = _deadline(asked, now), deployment.person or asked.person
    deployment.save(update_fields=["deadline_at", "person"])


def _take_wishes(
    invoker: Identity,
    deployment: Deployment,
    asked: PartRequest,
    rows: Mapping[tuple[str, int], Allocation],
    now: datetime,
) -> None:
    """Give the instances that the job had their wishes. A wish only moves on, so what this site has ended stays so."""
    wishes = {one.key: one for one in asked.instances}
    changes: dict[Desired, list[str]] = {}
    again: list[Allocation] = []
    for key, row in rows.items():
        wish, had = wishes.get(key), Desired(row.desired)
        if desired := wish_taken(had, row.status, wish.desired if wish else None):
            changes.setdefault(desired, []).append(row.pk)
        elif wish and starts_again(had, row.attempt, wish.desired, wish.desired_attempt):
            again.append(row)
        if wish and wish.leased != row.leased:
            Allocation.objects.filter(pk=row.pk).update(leased=wish.leased)
    for desired in (one for one in reversed(ORDER) if one in changes):
        changed = Allocation.objects.filter(pk__in=changes[desired])
        if desired in states.UNWANTED:
            allocations_stop(changed, desired, f"asked for by {invoker}")
        elif desired is Desired.RUN:
            _run(deployment, changed, asked.environment, now)
        else:
            promise_again(deployment, list(changed.select_related("node")), now)
            instances.prepare(changed)
    _again(invoker, deployment, asked, again, now)
    # Only a message that starts something gives a lease: see `deployments.remote.rules.leases`.
    if again or changes.keys() & states.WANTED:
        Job.objects.filter(pk=deployment.pk).update(confirmed_at=now)


def _run(
    deployment: Deployment, rows: QuerySet[Allocation], environment: Mapping[str, str], now: datetime
) -> None:
    listed = list(rows.select_related("node"))
    promise_again(deployment, listed, now)
    instances.switch_over(deployment, rows, replacing=not all(row.current for row in listed))
    instances.give_environment(rows.all(), environment)


def _again(
    invoker: Identity, deployment: Deployment, asked: PartRequest, rows: Sequence[Allocation], now: datetime
) -> None:
    """Ask for the next attempts. Instances that have ended need what a bid needs; without that, their attempts fail."""
    why = f"asked for by {invoker}"
    ended = [row for row in rows if row.status in ALLOCATION_TERMINAL and not deployment.delete_wanted]
    for row in rows:
        if row.status not in ALLOCATION_TERMINAL and row.execution_id and not deployment.stopping:
            instances.again(deployment, row, why, now)
    if not ended:
        return
    _go_on(deployment, asked, now)
    chosen = Allocation.objects.filter(pk__in=[row.pk for row in ended])
    try:
        with transaction.atomic():
            jobs.refuse_declined(invoker, ended)
            demand_stored(invoker, asked.volumes)
            enforce(invoker, demand_in(deployment), without=deployment.pk)
            for row in ended:
                instances.again(deployment, row, why, now)
            instances.resume(deployment, chosen, now)
    except Refusal as refusal:
        for row in ended:
            Allocation.objects.filter(pk=row.pk).update(
                desired=Desired.RUN,
                attempt=row.attempt + 1,
                status=Allocation.Status.FAILED,
                reason=REFUSED,
                detail=refusal.detail,
            )
        record(
            deployment,
            "allocation",
            f"{', '.join(map(str, ended))} cannot start again: {refusal.detail}"[:1000],
        )
