"""A provider takes what an orchestrator wants of it as the wishes of its job, and reconciles that like any deployment.

Releases since 0.3 send the whole wanted part (`part_accept`). Earlier ones commit and start a part in two messages.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from django.db import transaction
from django.db.models import F, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.subnet.provider import plan_accept
from deployments.engine import admission, instances
from deployments.engine.advance import advance_without_bids, locked
from deployments.lifecycle.allocation.services.checkpoints import clear_interruption
from deployments.lifecycle.allocation.services.lifecycle import allocations_stop
from deployments.models import Allocation, Deployment, Job
from deployments.placement.services.commit import lock_for_commits, promise_again
from deployments.remote.messages import AllocateRequest, CommitRequest, PartOf, PartRequest, WantedInstance
from deployments.remote.rules.wishes import ORDER, starts_again, wish_taken
from deployments.remote.services import jobs
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.services.stop import stop_ask
from deployments.services.timeline import record
from deployments.spec.ensemble import parse_document


def part_accept(invoker: Identity, asked: PartRequest, now: datetime) -> Deployment:
    """Make a job what its orchestrator wants. A message of a generation that it has reached changes nothing.

    Raise Refusal, and change nothing, if a new instance cannot be committed. An instance that cannot start again fails.
    """
    ensemble = parse_document(asked.ensemble).required() if asked.ensemble else None
    with transaction.atomic():
        deployment, job = _known(invoker, asked)
        if deployment is not None and job is not None and asked.generation <= job.generation:
            return deployment
        # A job that this site deletes counts as gone, although a worker has yet to take its rows away.
        had: set[tuple[str, int]] = set()
        if deployment is not None and not deployment.delete_wanted:
            had = _take_wishes(invoker, deployment, asked, now)
        rounds: dict[int, list[WantedInstance]] = {}
        for one in asked.instances:
            if one.desired is Desired.HOLD and one.key not in had:
                rounds.setdefault(one.round, []).append(one)
        for number in sorted(rounds):
            deployment = admission.admit(invoker, deployment, asked, ensemble, number, rounds[number], now)
        if deployment is None or deployment.delete_wanted:
            raise jobs.not_found(asked.ensemble_id)
        Job.objects.filter(pk=deployment.pk).update(
            epoch=asked.epoch,
            generation=asked.generation,
            over=False,
            person_name=asked.person_name or ("" if rounds else F("person_name")),
        )
        if deployment.completed_at is None and all(one.desired in states.UNWANTED for one in asked.instances):
            stop_ask(deployment, f"ended by {invoker}")
            deployment.desired = Desired.STOP
        if asked.asleep or deployment.asleep_at:
            # A job whose wake this site has refused has ended without a stop.
            rests = deployment.stopping or deployment.completed_at is not None
            deployment.asleep_at = now if asked.asleep and rests else None
            deployment.save(update_fields=["asleep_at"])
        advance_without_bids(deployment)
        plan_accept(deployment, asked.network, now)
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
        deployment = admission.admit(invoker, deployment, asked, ensemble, asked.nonce, held, now)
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
        promise_again(deployment, list(rows.select_related("node")), now)
        _take_over(deployment, rows, asked.environment)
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
        raise jobs.ending(job.epoch)  # the answer to its next report ends it
    return deployment, job


def _take_wishes(
    invoker: Identity, deployment: Deployment, asked: PartRequest, now: datetime
) -> set[tuple[str, int]]:
    """Give the instances that the job has their wishes; return their names and rounds."""
    rows = {(row.name, row.round): row for row in deployment.instances.select_related("node").defer("spec")}
    wishes = {one.key: one for one in asked.instances}
    changes: dict[Desired, list[str]] = {}
    leases: dict[bool, list[str]] = {}
    again: list[Allocation] = []
    serving = [
        row.pk for key, row in rows.items() if key in wishes and wishes[key].current and not row.current
    ]
    for key, row in rows.items():
        wish, had = wishes.get(key), Desired(row.desired)
        if desired := wish_taken(had, row.status, wish.desired if wish else None):
            changes.setdefault(desired, []).append(row.pk)
            if wish and wish.checkpoint and desired is Desired.RUN:
                Allocation.objects.filter(pk=row.pk).update(checkpoint=wish.checkpoint)
        elif wish and starts_again(had, row.attempt, wish.desired, wish.desired_attempt):
            again.append(row)
        if wish and wish.leased != row.leased:
            leases.setdefault(wish.leased, []).append(row.pk)
    if called := [
        row.pk for key, row in rows.items() if row.spare and key in wishes and not wishes[key].spare
    ]:
        Allocation.objects.filter(pk__in=called).update(spare=False)
    if len(changes) + bool(again) + (not wishes.keys() <= rows.keys()) > 1:
        lock_for_commits([deployment])
    for leased, keys in leases.items():
        Allocation.objects.filter(pk__in=keys).update(leased=leased)
    for desired in (one for one in reversed(ORDER) if one in changes):
        changed = Allocation.objects.filter(pk__in=changes[desired])
        if desired in states.UNWANTED:
            allocations_stop(changed, desired, f"asked for by {invoker}")
        elif desired is Desired.RUN:
            admission.refuse_early(listed := list(changed.select_related("node")))
            promise_again(deployment, listed, now)
            instances.run_beside(deployment, changed)
            instances.give_environment(changed.filter(execution_id=""), asked.environment)
        else:
            promise_again(deployment, list(changed.select_related("node")), now)
            instances.prepare(changed)
    if serving:
        taking = Allocation.objects.filter(pk__in=serving, desired=Desired.RUN)
        instances.switch_over(deployment, taking)
    if Desired.RETIRE in changes:
        admission.recount(deployment)
    _again(invoker, deployment, asked, again, now)
    # Only a message that starts something gives a lease: see `deployments.remote.rules.leases`.
    if again or changes.keys() & states.WANTED:
        Job.objects.filter(pk=deployment.pk).update(confirmed_at=now, lease_s=asked.lease_s)
    return set(rows)


def _take_over(deployment: Deployment, rows: QuerySet[Allocation], environment: Mapping[str, str]) -> None:
    if rows.filter(current=False).exists():
        instances.switch_over(deployment, rows)
    else:
        instances.serve(rows)
    instances.give_environment(rows.filter(execution_id=""), environment)


def _again(
    invoker: Identity, deployment: Deployment, asked: PartRequest, rows: Sequence[Allocation], now: datetime
) -> None:
    """Ask for the next attempts. The attempt of an ended instance fails if that gets no room."""
    if rows and deployment.stopping and deployment.completed_at is None:
        raise jobs.ending(asked.epoch)
    for row in rows:
        if row.status not in ALLOCATION_TERMINAL and row.execution_id:
            instances.again(deployment, row, f"asked for by {invoker}", now)
    ended = [row for row in rows if row.status in ALLOCATION_TERMINAL]
    if not ended:
        return
    admission.go_on(deployment, asked, now)
    chosen = Allocation.objects.filter(pk__in=[row.pk for row in ended])
    # The wish to run may have been overtaken by the one to stop.
    _take_over(deployment, chosen, asked.environment)
    clear_interruption(chosen)
    try:
        with transaction.atomic():
            admission.readmit(invoker, deployment, asked, list(chosen.select_related("node")), now)
    except Refusal as refusal:
        failed = Allocation.Status.FAILED
        chosen.update(attempt=F("attempt") + 1, status=failed, reason=Cause.REFUSED, detail=refusal.detail)
        names = ", ".join(map(str, ended))
        record(deployment, EventKind.ALLOCATION, f"{names} cannot start again: {refusal.detail}"[:1000])
