"""The provider's jobs: whether this site keeps a bid, whose job it is, and its lease.

A bid binds only for what it was made for: a commit must ask for exactly the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Exists, OuterRef, Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.selectors import site_context
from deployments.bids.rules.request import Requested
from deployments.bids.services.bid_terms import hosts_of
from deployments.bids.services.bidding import offers
from deployments.bids.services.locks import bid_unlock
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parts import part_of
from deployments.models import Allocation, Bid, BidRequest, Deployment, Job
from deployments.queue.services.turns import SHORTAGES
from deployments.remote.services.received_requests import RECEIVED
from deployments.rules import states
from deployments.rules.reasons import sentence
from deployments.rules.versions import narrowed
from deployments.services.confinement import refuse_forbidden
from deployments.services.stop import stop_ask
from deployments.version.selectors import ensemble_in
from node.models import Node
from node.pages.live import changed


@dataclass(frozen=True, slots=True)
class Asked:
    """The bids that an orchestrator has chosen in a round: the peer id for each ensemble node."""

    ensemble_id: str
    nonce: int
    peers: Mapping[str, str]


def bids_take(
    invoker: Identity, asked: Asked, ensemble: Ensemble, now: datetime
) -> tuple[dict[str, Node], BidRequest]:
    """Return this site's node for each ensemble node, and the request that they have bid for.

    Raise Refusal `no_bid`, `bid_expired`, `not_as_bid` or `confinement`.
    """
    request = BidRequest.objects.filter(
        site=invoker.did, ensemble_id=asked.ensemble_id, round=asked.nonce
    ).first()
    providers = _bid_for(request, asked, ensemble, now)
    assert request is not None  # there are bids
    for node in set(providers.values()):
        # Each node checks only its own part, against what its owner allows.
        refuse_forbidden(
            part_of(ensemble, [name for name, has in providers.items() if has == node]), node, invoker
        )
    bid_unlock(invoker, asked.ensemble_id)
    _bids_taken(request, providers)
    return providers, request


def refuse_declined(invoker: Identity, rows: Iterable[Allocation]) -> None:
    """Raise Refusal if the node of an ended instance would not bid for it now. The ledger checks its room."""
    for row in rows:
        ensemble = narrowed(ensemble_in(row.version_id), [row.name], {})
        requested = Requested.of(ensemble, [row.ensemble_node])
        lines = offers(row.node, requested, None, owner=invoker)[row.ensemble_node]
        if lines := [one for one in lines if not one["check"].startswith(SHORTAGES)]:
            raise Refusal("declined", sentence(lines[0]), status=409)


def committed(deployment: Deployment) -> dict[str, Any]:
    """Return the answer to a commit: the ports of each allocation, each with its host, and one `host` for all."""
    rows = list(deployment.instances.filter(round=deployment.attempt).select_related("node").defer("spec"))
    hosts = hosts_of({row.node for row in rows})
    ports = {row.name: [port | {"host": hosts[row.node_id]} for port in row.ports] for row in rows}
    until = Job.objects.values_list("committed_until", flat=True).get(pk=deployment.pk)
    host = next((host for host in hosts.values() if host), "")
    return {"ports": ports, "host": host, "until": until.isoformat() if until else ""}


def stale(asked: int, epoch: int) -> Refusal:
    """Return the refusal of a message for a job that a later one has replaced."""
    return Refusal(
        "stale_epoch",
        f"round {asked} is over: this site has round {epoch}",
        status=409,
        hint="messages of an older round have no effect",
    )


def not_found(ensemble_id: str) -> Refusal:
    """Return the refusal of a message for a job that this site does not have."""
    detail = f"no job of ensemble {ensemble_id[:64]} here"
    return Refusal("not_found", detail, status=404, hint="commit it first: /dms/deployment/commit")


def _bid_for(request: BidRequest | None, asked: Asked, ensemble: Ensemble, now: datetime) -> dict[str, Node]:
    """Return this site's node for each ensemble node; raise Refusal unless it has a valid bid for exactly that."""
    bids = list(request.bids.select_related("node__identity")) if request else []
    answered = {item["V1"]["NodeID"]: item["V1"] for item in (request.request["Request"] if request else ())}
    requested = {node.name: node.document() for node in Requested.of(ensemble, list(asked.peers)).nodes}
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


def _bids_taken(request: BidRequest, providers: Mapping[str, Node]) -> None:
    """Store which of this site's bids in the round won and which lost."""
    for row in request.bids.filter(verdict=Bid.Verdict.OFFERED):
        taken = row.ensemble_node in providers and providers[row.ensemble_node].pk == row.node_id
        Bid.objects.filter(pk=row.pk).update(verdict=Bid.Verdict.WON if taken else Bid.Verdict.LOST)
    changed(RECEIVED)


# The members of a bid request that a commit must repeat exactly; pins and locations only mattered for the choice.
_BINDING = ("Executors", "Resources", "PublicPorts", "GeneralRequirements", "Parts")


def job_of(invoker: Identity, ensemble_id: str, epoch: int, *, lock: bool = False) -> tuple[Deployment, Job]:
    """Return an orchestrator's job of a bidding round.

    Raise Refusal `not_found` if the orchestrator has no job here, `stale_epoch` for an older round than the job's, and
    `not_committed` for a later one.
    """
    rows = Deployment.objects.select_for_update(no_key=True) if lock else Deployment.objects
    deployment = rows.filter(pk=ensemble_id).first()
    job = Job.objects.filter(pk=ensemble_id, site=invoker.did).first()
    if deployment is None or job is None:
        raise not_found(ensemble_id)
    if epoch < job.epoch:
        raise stale(epoch, job.epoch)
    if epoch > job.epoch:
        raise Refusal("not_committed", f"round {epoch} has not been committed here", status=409)
    return deployment, job


def job_confirmed(job: Job, now: datetime, lease_s: float | None = None) -> None:
    """Note that the orchestrator still wants the job, and the lease that its request gives.

    A request without a lease does not renew an existing one: its answer may be lost, and then the orchestrator would
    not know of the longer lease. Answers to reports do renew the lease.
    """
    if lease_s is None:
        Job.objects.filter(Q(lease_s=0) | ~Exists(leased_in(job.pk)), pk=job.pk).update(confirmed_at=now)
    else:
        Job.objects.filter(pk=job.pk).update(confirmed_at=now, lease_s=lease_s)


def leased_in(job_id: str | OuterRef) -> QuerySet[Allocation]:
    """Return the instances of a job that end with its lease."""
    rows = Allocation.objects.filter(deployment=job_id, leased=True).exclude(desired=states.Desired.HOLD)
    return rows.exclude(status__in=states.ALLOCATION_TERMINAL)


def job_end(deployment: Deployment, text: str) -> None:
    """Begin to end a job; do nothing if it is ending or has ended."""
    if deployment.status not in states.TERMINAL:
        stop_ask(deployment, text)


def lease_end(job: Job) -> datetime:
    """Return when the lease of a job ends, unless it is renewed."""
    return job.confirmed_at + timedelta(seconds=job.lease_s)


def must_end_at(job: Job) -> datetime:
    """Return by when no leased instance of a job may run any more, unless the lease is renewed."""
    return lease_end(job) + timedelta(seconds=NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s)


def stop_grace_s(allocation: Allocation, now: datetime, usual_s: float) -> float:
    """Return how many seconds an allocation gets to stop by itself: usually `usual_s`.

    After the end of its lease it gets less, because the orchestrator will soon start it on another node.
    """
    leases = Job.objects.filter(pk=allocation.deployment_id, lease_s__gt=0).only("confirmed_at", "lease_s")
    job = leases.first() if allocation.leased else None
    if job is not None and lease_end(job) < now:
        # Allocations are stopped one after the other, and all must have ended by the same time.
        left_s = max(0.0, (must_end_at(job) - now).total_seconds())
        return min(left_s, NUMBERS.lapse_stop_grace_s, usual_s)
    return usual_s


def jobs_due(now: datetime) -> list[str]:
    """Return the jobs whose reports are due."""
    due = Job.objects.filter(over=False, next_at__lte=now).order_by("next_at")
    found = due.values_list("pk", "site")[:1000]
    ended = site_context().ended if found else ()
    return [pk for pk, site in found if site not in ended]
