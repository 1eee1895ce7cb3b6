"""The provider's jobs: commit, start and end them as the orchestrator asks.

A bid binds only for what it was made for: a commit must ask for exactly the same. Each message names the orchestrator's
bidding round (`epoch`), and messages of an older round have no effect.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Reason, Refusal
from deployments.bids.rules.request import Requested, runtime_of
from deployments.bids.services.bid_terms import hosts_of
from deployments.bids.services.bidding import demand_of
from deployments.bids.services.locks import bid_unlock
from deployments.bids.services.received_requests import RECEIVED
from deployments.ensemble import parse_document
from deployments.ensemble.document import allocation_document
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parts import part_of, with_environment
from deployments.models import Allocation, AllocationAttempt, Bid, BidRequest, Deployment, Job
from deployments.placement.services.commit import commit_placement, promise
from deployments.quota.services import enforce
from deployments.remote.services.ended_jobs import job_end
from deployments.remote.volume.selectors import demand_stored
from deployments.rules import states
from deployments.services.stop import ADVANCE
from deployments.services.submit import refuse_forbidden
from deployments.services.timeline import announce, move, record
from node.models import Node
from node.pages.live import changed
from node.wake import wake


@dataclass(frozen=True, slots=True, kw_only=True)
class Commitment:
    """A request to commit: the part of the ensemble, and the bids that the orchestrator has chosen."""

    ensemble_id: str
    epoch: int
    nonce: int
    ensemble: Mapping[str, Any]
    peers: Mapping[str, str]
    name: str = ""
    deadline_at: datetime | None = None
    attempts: Mapping[str, int] = field(default_factory=dict)
    person: str = ""
    volumes: Mapping[str, list[str]] = field(default_factory=dict)


def job_commit(invoker: Identity, asked: Commitment, now: datetime) -> dict[str, Any]:
    """Commit what was bid and store the job; a repeated request gets the same answer.

    Raise Refusal `no_bid`, `bid_expired`, `not_as_bid`, `stale_epoch`, `previous_epoch_ending`, or one for confinement,
    the quota, a missing volume or missing resources.
    """
    ensemble = parse_document(asked.ensemble).required()
    with transaction.atomic():
        known = Deployment.objects.select_for_update(no_key=True).filter(pk=asked.ensemble_id).first()
        if known is not None and (answer := _known(known, invoker, asked)) is not None:
            return answer
        providers = _bid_for(invoker, asked, ensemble, now)
        for node in {node.pk: node for node in providers.values()}.values():
            # Each node checks only its own part, against what its owner allows.
            refuse_forbidden(
                part_of(ensemble, [name for name, has in providers.items() if has == node]), node, invoker
            )
        demand_stored(invoker, asked.volumes)
        bid_unlock(invoker, asked.ensemble_id)
        demand = replace(demand_of(ensemble), lasts_s=_announced_s(invoker, asked))
        enforce(invoker, demand, without=asked.ensemble_id)
        attempts = _attempts_of(asked)
        if known is not None:
            known.delete()
        first = next(iter(providers.values()))
        deployment = Deployment.objects.create(
            id=asked.ensemble_id,
            owner=invoker,
            orchestrator=first,
            site=invoker.did,
            person=asked.person,
            name=(asked.name or ", ".join(ensemble.allocations))[:60],
            ensemble=ensemble.document(),
            metadata=dict(ensemble.metadata),
            only_tasks=ensemble.only_tasks,
            demand=demand.document(),
            status=states.COMMITTING,
            attempt=asked.epoch,
            attempts_before=attempts,
            deadline_at=asked.deadline_at or now + timedelta(seconds=NUMBERS.deployment_deadline_s),
        )
        until = now + timedelta(seconds=NUMBERS.commit_lifetime_s)
        Job.objects.create(
            deployment=deployment,
            site=invoker.did,
            epoch=asked.epoch,
            committed_until=until,
            confirmed_at=now,
            next_at=now + timedelta(seconds=NUMBERS.job_report_s),
        )
        commit_placement(deployment, ensemble, providers, None)
        _bids_taken(invoker, asked, providers)
        record(deployment, "commit", f"committed for {invoker}", actor=invoker.did)
        announce(deployment, {node.pk for node in providers.values()})
    return committed(deployment)


def _announced_s(invoker: Identity, asked: Commitment) -> float | None:
    """Return the running time that the bid request announced. The part of the ensemble does not say it."""
    rows = BidRequest.objects.filter(site=invoker.did, ensemble_id=asked.ensemble_id, round=asked.nonce)
    return runtime_of(rows.values_list("request", flat=True)[0])


def committed(deployment: Deployment) -> dict[str, Any]:
    """Return the answer to a commit: the ports of each allocation, each with its host, and one `host` for all."""
    rows = list(deployment.allocations.select_related("node").defer("spec"))
    hosts = hosts_of({row.node for row in rows})
    ports = {row.name: [port | {"host": hosts[row.node_id]} for port in row.ports] for row in rows}
    until = Job.objects.values_list("committed_until", flat=True).get(pk=deployment.pk)
    host = next((host for host in hosts.values() if host), "")
    return {"ports": ports, "host": host, "until": until.isoformat() if until else ""}


def _known(known: Deployment, invoker: Identity, asked: Commitment) -> dict[str, Any] | None:
    """Return the answer for an ensemble that this site already has; None if its older round has ended."""
    job = Job.objects.filter(pk=known.pk).first()
    if job is None or job.site != invoker.did:
        raise Refusal(
            "id_taken",
            f"ensemble {known.pk[:8]} exists here, but does not belong to {invoker}",
            status=409,
            hint="an ensemble's id is made of its orchestrator's peer id and a UUID",
        )
    if job.epoch > asked.epoch:
        raise _stale(asked.epoch, job.epoch)
    if job.epoch == asked.epoch and known.status not in states.TERMINAL and not known.stop_wanted:
        return committed(known)
    if known.status not in states.TERMINAL:
        job_end(known, f"round {asked.epoch} of its orchestrator replaces it")
        raise Refusal(
            "previous_epoch_ending",
            f"the job of round {job.epoch} is being stopped",
            status=409,
            hint="ask again in a moment",
        )
    if job.epoch == asked.epoch:
        raise _stale(asked.epoch, job.epoch)
    return None


def _stale(asked: int, epoch: int) -> Refusal:
    return Refusal(
        "stale_epoch",
        f"round {asked} is over: this site has round {epoch}",
        status=409,
        hint="messages of an older round have no effect",
    )


def _attempts_of(asked: Commitment) -> dict[str, int]:
    """Return the number of earlier attempts of each allocation on any node; new attempts continue the count."""
    rows = AllocationAttempt.objects.filter(allocation__deployment_id=asked.ensemble_id)
    found = dict(asked.attempts)
    for name, number in rows.values_list("allocation__name", "number"):
        found[name] = max(number, found.get(name, 0))
    return found


def _bid_for(invoker: Identity, asked: Commitment, ensemble: Ensemble, now: datetime) -> dict[str, Node]:
    """Return this site's node for each ensemble node; raise Refusal unless it has a valid bid for exactly that."""
    request = BidRequest.objects.filter(
        site=invoker.did, ensemble_id=asked.ensemble_id, round=asked.nonce
    ).first()
    bids = list(request.bids.select_related("node__identity")) if request else []
    answered = {item["V1"]["NodeID"]: item["V1"] for item in (request.request["Request"] if request else ())}
    requested = {node.name: node.document() for node in Requested.of(ensemble).nodes}
    if set(requested) != set(asked.peers):
        raise Refusal(
            "invalid_request", "Nodes does not have the same names as the ensemble's nodes", status=400
        )
    found = {}
    for name, peer_id in asked.peers.items():
        bid = next((row for row in bids if row.ensemble_node == name and row.node.peer_id == peer_id), None)
        if bid is None or bid.verdict == Bid.Verdict.REFUSED:
            raise Refusal(
                "no_bid",
                f"no bid for {name} of ensemble {asked.ensemble_id[:8]} in round {asked.nonce}",
                status=409,
                hint="ask for bids first: /dms/deployment/request",
                reasons=(Reason("bid", f"{peer_id} has not bid for {name}", f"nodes.{name}"),),
            )
        if bid.valid_until is not None and bid.valid_until <= now:
            raise Refusal(
                "bid_expired",
                f"the bid for {name} was valid until {bid.valid_until:%H:%M:%S} UTC",
                status=409,
                hint="ask for bids again",
            )
        differing = [key for key in _BINDING if requested[name][key] != answered[name][key]]
        if differing:
            raise Refusal(
                "not_as_bid",
                f"{name} differs from what was bid for: {', '.join(differing)}",
                status=409,
                hint="commit exactly what the bid request asked for, or ask for new bids",
                reasons=tuple(
                    Reason(
                        "bid",
                        f"{key} differs",
                        f"nodes.{name}.{key}",
                        needed=str(answered[name][key])[:200],
                        available=str(requested[name][key])[:200],
                    )
                    for key in differing
                ),
            )
        found[name] = bid.node
    return found


def _bids_taken(invoker: Identity, asked: Commitment, providers: Mapping[str, Node]) -> None:
    """Store which of this site's bids in the round won and which lost."""
    rows = Bid.objects.filter(
        request__site=invoker.did,
        request__ensemble_id=asked.ensemble_id,
        request__round=asked.nonce,
        verdict=Bid.Verdict.OFFERED,
    )
    for row in rows:
        taken = row.ensemble_node in providers and providers[row.ensemble_node].pk == row.node_id
        Bid.objects.filter(pk=row.pk).update(verdict=Bid.Verdict.WON if taken else Bid.Verdict.LOST)
    changed(RECEIVED)


# The members of a bid request that a commit must repeat exactly; pins and locations only mattered for the choice.
_BINDING = ("Executors", "Resources", "PublicPorts", "GeneralRequirements", "Parts")


def job_allocate(
    invoker: Identity,
    ensemble_id: str,
    epoch: int,
    environment: Mapping[str, str],
    lease_s: float,
    now: datetime,
) -> Deployment:
    """Start a committed job; a repeated request has no effect."""
    with transaction.atomic():
        deployment, job = job_of(invoker, ensemble_id, epoch, lock=True)
        if deployment.status != states.COMMITTING and not _ended_unbegun(deployment):
            return deployment
        late = job.committed_until is not None and job.committed_until < now
        if deployment.status != states.COMMITTING or deployment.stop_wanted or late:
            raise Refusal(
                "commit_expired",
                f"the commit for ensemble {ensemble_id[:8]} has expired",
                status=409,
                hint="ask for bids again",
            )
        ensemble = Ensemble.from_document(deployment.ensemble)
        rows = list(deployment.allocations.select_related("node"))
        providers = {row.ensemble_node: row.node for row in rows}
        last = max(now, deployment.deadline_at) + timedelta(seconds=NUMBERS.commit_lifetime_s)
        promise(deployment, ensemble, providers, None, until=last)
        for row in rows if environment else ():
            spec = allocation_document(with_environment(ensemble.allocations[row.name], environment))
            Allocation.objects.filter(pk=row.pk).update(spec=row.spec | spec)
        Job.objects.filter(pk=job.pk).update(lease_s=lease_s, confirmed_at=now)
        move(deployment, states.PROVISIONING, "provisioning")
        wake(ADVANCE, deployment.pk, queue="orchestrator")
    return deployment


def _ended_unbegun(deployment: Deployment) -> bool:
    """Return whether a job ended before any allocation was to start: a request to start it comes too late."""
    ended = deployment.status in {states.SHUTTING_DOWN, *states.TERMINAL}
    return ended and not deployment.allocations.filter(start_wanted=True).exists()


def job_of(invoker: Identity, ensemble_id: str, epoch: int, *, lock: bool = False) -> tuple[Deployment, Job]:
    """Return an orchestrator's job of a bidding round.

    Raise Refusal `not_found` if the orchestrator has no job here, `stale_epoch` for an older round than the job's, and
    `not_committed` for a later one.
    """
    rows = Deployment.objects.select_for_update(no_key=True) if lock else Deployment.objects
    deployment = rows.filter(pk=ensemble_id).first()
    job = Job.objects.filter(pk=ensemble_id, site=invoker.did).first()
    if deployment is None or job is None:
        raise Refusal(
            "not_found",
            f"no job of ensemble {ensemble_id[:64]} here",
            status=404,
            hint="commit it first: /dms/deployment/commit",
        )
    if epoch < job.epoch:
        raise _stale(epoch, job.epoch)
    if epoch > job.epoch:
        raise Refusal("not_committed", f"round {epoch} has not been committed here", status=409)
    return deployment, job


def job_confirmed(job: Job, now: datetime, lease_s: float | None = None) -> None:
    """Note that the orchestrator still wants the job, and the lease that its request gives.

    A request without a lease does not renew an existing one: its answer may be lost, and then the orchestrator would
    not know of the longer lease. Answers to reports do renew the lease.
    """
    if lease_s is None:
        Job.objects.filter(pk=job.pk, lease_s=0).update(confirmed_at=now)
    else:
        Job.objects.filter(pk=job.pk).update(confirmed_at=now, lease_s=lease_s)
