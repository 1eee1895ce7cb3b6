"""Bidding rounds: open one, wait for the bids of other sites, close it, and find the largest known offer."""

import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any, Final

from django.db import transaction
from django.db.models import Max, Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import read_once
from deployments.allowances.rights import resolve_container_rights
from deployments.bids.rules.request import (
    RequestedEnsemble,
    explain_unknown_feature,
    may_be_rejected,
    parse_contract_dids,
)
from deployments.bids.rules.signed import BidTerms, parse_bid_response, refuse_unusable_gpus
from deployments.bids.services.bid_terms import Bidder, reserve_for_bid, resolve_public_hosts
from deployments.bids.services.bidding import compute_alternatives, offers
from deployments.bids.services.constraints import list_node_frameworks
from deployments.bids.services.predecessors import build_replacement_fields
from deployments.bids.services.shortlist import (
    compute_bid_limit,
    iter_candidate_nodes,
    list_oldest_nodes,
)
from deployments.consent.selectors import resolve_deployment_sites
from deployments.costs.services.coverage import ContractCoverage, ContractProviders
from deployments.ensemble.model import Ensemble
from deployments.lending.pauses import list_pauses_for_owner
from deployments.models import Bid, BidRequest, Deployment, Part
from deployments.rules import states
from deployments.rules.consent import CONSENT, AllowedSites, RemoteOffer, build_own_only_reason
from deployments.rules.reasons import ReasonLine, build_reason_line, fill_reason_fields
from deployments.statements.groups import format_group_names
from deployments.versions.selectors import load_version_ensemble
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import Resources
from node.machines.services.capacity import CapacityChecker
from node.machines.services.hardware import usage_of
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node, Onboarding, Peer
from node.outside import OUTSIDE
from node.peers.rules.multiaddr import is_endpoint_address
from node.peers.selectors.agreements import has_portable_delegation, list_sites_allowing
from node.peers.selectors.machines import map_peer_signing_keys
from node.peers.selectors.names import SiteNames, get_site_name
from node.peers.services.endpoint import read_endpoint_status
from node.peers.services.host import is_p2p_host_up
from node.peers.services.remote_nodes import upsert_remote_node
from node.profile.rules.money import parse_money_or_none
from node.profile.rules.preferences import get_offline_limit_s

REQUEST = "/dms/deployment/request"
COLLECT = "workers.tasks.rounds.collect"
EXCLUDED = "the deployment excludes it"
OWN_MACHINES = "`failure_recovery: restore` works only on the machines of this site"
PLACING_STATUSES = (states.PREPARING, states.UPDATING)

# How often the endpoint is asked which machines have fallen silent.
CHECK_S: Final = 0.05
BID_LATE: Final = "it has not answered in time"
BID_OFFLINE: Final = "it is offline"


def open_round(
    deployment: Deployment,
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    now: datetime,
    ahead: QueueAhead = NOBODY_AHEAD,
    *,
    standby: str = "",
) -> tuple[BidRequest, list[Bid]]:
    """Store the bid request, with the answers of this site's nodes and the other sites to ask.

    The round closes at once if there is no site to ask, none to reach by gossip and no edge to measure. In that case
    return the answers, which the decision about them stores. Otherwise the round's window begins when a worker starts
    to collect bids (`start_round_window`).
    """
    # Before the second round, no site can have refused or lost anything.
    excluded_sites = list_excluded_sites(deployment) if deployment.attempt > 1 else {}
    # The request for a standby excludes the sites that already have the ensemble node, which needs no explanation.
    target_sites, skipped_sites = select_sites_for_bids(
        requested,
        deployment.owner,
        excluded_sites,
        report_excluded=not standby,
    )
    stays_open = target_sites or (skipped_sites and OUTSIDE.network is not None and is_p2p_host_up())
    own_only = resolve_deployment_sites(deployment).own_only if target_sites or skipped_sites else ""
    if own_only:
        target_sites, skipped_sites, stays_open = (
            [],
            dict.fromkeys((*target_sites, *skipped_sites), own_only),
            False,
        )
    stays_open = stays_open or _has_remote_edges(deployment)
    row = BidRequest.objects.create(
        deployment=deployment,
        ensemble_id=deployment.pk,
        round=deployment.attempt,
        standby=standby,
        request=requested.document(deployment.pk, deployment.attempt),
        outdated=dict(requested.outdated),
        asked=target_sites,
        unanswered=skipped_sites,
        own_only=own_only,
        closed_at=None if stays_open else now,
        decided=not stays_open,
    )
    bids = build_local_bids(row, requested, usage, owner=deployment.owner, now=now, ahead=ahead)
    if not stays_open:
        return row, bids
    Bid.objects.bulk_create(bids)
    return row, []


def _has_remote_edges(deployment: Deployment) -> bool:
    """Return whether the deployment has edges and allocations on other sites: their connections must be measured."""
    return (
        bool(load_version_ensemble(deployment.version_id).edges)
        and deployment.allocations.exclude(node__site="").exists()
    )


def build_local_bids(
    request: BidRequest,
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    now: datetime,
    ahead: QueueAhead = NOBODY_AHEAD,
) -> list[Bid]:
    """Return the signed bids and refusals of this site's nodes, not yet stored."""
    oldest = list_oldest_nodes()
    bids, enough = list[Bid](), compute_bid_limit(requested, oldest)
    contract = ContractCoverage.for_request(owner, requested.contracts, now).contract
    for node in iter_candidate_nodes(requested, oldest):
        host = oldest[0]
        # `usage` was measured on the host node; for the others the last sample counts.
        measured = (usage or usage_of(node)) if node == host else None
        ahead_on_node = ahead if node == host else ahead.get_for_node(node)
        fitting = CapacityChecker(node, measured, ahead=ahead_on_node, claimant=requested.claimant)
        spare = fitting.compute_spare_capacity(own=not owner.is_guest)
        bidder = Bidder(
            node,
            request.ensemble_id,
            request.round,
            now,
            spare,
            resolve_public_hosts([node], host)[node.pk],
            resolve_container_rights(node, owner),
            contract,
            get_offline_limit_s(node.preferences),
            closed_gpus=bool(spare.gpus)
            and any(pause.covers(node.pk) for pause in list_pauses_for_owner(owner, now)),
        )
        reasons_by_node = offers(node, requested, measured, owner=owner, fitting=fitting)
        node_alternatives = compute_alternatives(
            node, requested, measured, reasons_by_node, owner=owner, ahead=ahead_on_node
        )
        if request.site and request.pk:
            _reserve_offered(node, request, requested, reasons_by_node, owner, now)
        for requested_node in requested.nodes:
            reasons = reasons_by_node[requested_node.name]
            row = Bid(request=request, node=node, ensemble_node=requested_node.name, reasons=reasons)
            if reasons and requested_node.name not in node_alternatives.names:
                row.verdict, row.bid = Bid.Verdict.REFUSED, bidder.build_refusal(requested_node, reasons)
            else:
                row.bid, terms = bidder.build_bid(requested_node, reasons, node_alternatives.gpu_nodes)
                row.verdict, row.valid_until = Bid.Verdict.OFFERED, terms.valid_until
            bids.append(row)
        if enough and sum(row.verdict == Bid.Verdict.OFFERED for row in bids) >= enough:
            break
    return bids


def _reserve_offered(
    node: Node,
    request: BidRequest,
    requested: RequestedEnsemble,
    reasons_by_node: dict[str, list[ReasonLine]],
    owner: Identity,
    now: datetime,
) -> None:
    """Reserve what the node offers to another site; turn bids into refusals if that fails."""
    offered = [
        requested_node
        for requested_node in requested.for_node(node.pk).nodes
        if not reasons_by_node[requested_node.name]
    ]
    for reason in reserve_for_bid(node, request, offered, owner, now, requested.claimant.predecessors):
        for requested_node in offered:
            reasons_by_node[requested_node.name].append(
                build_reason_line(reason, subject=requested_node.name, peer=node.name)
            )


@read_once
def list_local_nodes() -> list[Node]:
    """Return this site's nodes, the host node first."""
    return list(Node.objects.select_related("identity").order_by("created_at", "pk"))


@read_once
def list_known_sites() -> list[Peer]:
    """Return the other sites that this one knows."""
    return list(Peer.objects.order_by("pk"))


def select_sites_for_bids(
    requested: RequestedEnsemble,
    owner: Identity,
    without: Mapping[str, str] = MappingProxyType({}),
    *,
    report_excluded: bool = True,
) -> tuple[list[str], dict[str, str]]:
    """Return the DIDs of the sites to ask, and for each other known site the reason why it is not asked.

    `without` names sites to leave out, each with the reason. Sites that the request itself excludes get a reason
    only with `report_excluded`. A guest neither uses this site's partners nor learns of them.
    """
    if owner.is_guest or not (peers := list_known_sites()):
        return [], {}
    now_ns = time.time_ns()
    allowed = list_sites_allowing(REQUEST, now_ns)
    # Two sites without an agreement may work for each other if a third site let both into its network.
    by_others = has_portable_delegation(REQUEST, now_ns)
    target_sites, skipped_sites = [], {}
    pins = {node.peer for node in requested.nodes}
    providers = ContractProviders(requested.contracts)
    for peer in peers:
        ids = set(map_peer_signing_keys(peer))
        if requested.site not in ("", peer.did) or ("" not in pins and not pins & ids):
            continue
        if ids <= requested.excluded:
            if report_excluded:
                skipped_sites[peer.did] = EXCLUDED
        elif not pins & ids and all(node.restores for node in requested.nodes if not node.peer):
            skipped_sites[peer.did] = OWN_MACHINES
        elif peer.did in without:
            skipped_sites[peer.did] = without[peer.did]
        elif reason := providers.explain_barred_site(peer.did, pinned=bool(pins & ids)):
            skipped_sites[peer.did] = reason
        elif peer.did not in allowed and not by_others:
            skipped_sites[peer.did] = "it does not lend to this site"
        else:
            target_sites.append(peer.did)
    return target_sites, skipped_sites


def list_excluded_sites(deployment: Deployment) -> dict[str, str]:
    """Return the sites to leave out of a round, each with the reason."""
    reasons_by_site = {}
    for part in deployment.parts.order_by("pk"):
        if _was_refused_recently(part):
            reasons_by_site[part.site] = f"it did not keep an earlier bid: {part.problem.get('detail', '')}"
        elif part.lost_at is not None:
            reasons_by_site[part.site] = "it was lost, and has not been heard of since"
    return reasons_by_site


def has_recent_broken_bid(deployment: Deployment) -> bool:
    """Return whether a site is left out for a while because it broke a bid: it may bid again later."""
    return any(map(_was_refused_recently, deployment.parts.all()))


def _was_refused_recently(part: Part) -> bool:
    since = timezone.now() - timedelta(seconds=NUMBERS.part_refused_s)
    return part.refused_at is not None and part.refused_at > since


def build_site_bid_request(request: BidRequest, peer: Peer) -> dict[str, Any] | None:
    """Return the bid request for one site, without ensemble nodes pinned to others; None if none remains."""
    ids = map_peer_signing_keys(peer)
    entries = [item for item in request.request["Request"] if item["V1"].get("Peer", "") in {"", *ids}]
    return (
        request.request | {"Request": entries} | build_replacement_fields(request, peer) if entries else None
    )


def record_site_bids(request: BidRequest, peer: Peer, document: Any) -> None:
    """Store the valid bids and refusals of a site's answer, and note what is wrong with the others.

    The bid of a site that the deployment may not use is stored as a refusal, so no placement ever sees it.
    """
    allowed = resolve_deployment_sites(request.deployment) if request.deployment else AllowedSites()
    problems: list[str] = []
    names = {item["V1"]["NodeID"]: item["V1"].get("Peer", "") for item in request.request["Request"]}
    rejected = {
        item["V1"]["NodeID"]: (item["V1"].get("Location") or {}).get("reject") or ()
        for item in request.request["Request"]
    }
    keys, providers = map_peer_signing_keys(peer), ContractProviders(parse_contract_dids(request.request))
    ensemble = load_version_ensemble(request.deployment.version_id) if request.deployment else Ensemble()
    restoring = {name for name, spec in ensemble.nodes.items() if spec.restores}
    bid_documents = document.get("Bids") if isinstance(document, dict) else None
    if not isinstance(bid_documents, list):
        problems.append("its answer has no list of bids")
        bid_documents = []
    elif ensemble.site not in ("", peer.did):  # it may have heard of the request by gossip
        problems.append("the deployment is tied to another site")
        bid_documents = []
    for item in bid_documents[: len(names) * NUMBERS.peer_addresses_max]:
        try:
            response = parse_bid_response(
                item, ensemble_id=request.ensemble_id, nonce=request.round, keys=keys
            )
        except Refusal as error:
            problems.append(error.detail)
            continue
        if response.ensemble_node not in names:
            problems.append(f"it bids for {response.ensemble_node[:64]}, which was not requested")
            continue
        if response.peer in request.request.get("PeerExclusion", ()):
            problems.append(
                f"it bids for {format_group_names([response.ensemble_node])}, although the deployment excludes it"
            )
            continue
        if names[response.ensemble_node] not in {"", response.peer}:
            problems.append(
                f"it bids for {format_group_names([response.ensemble_node])}, which is pinned to another machine"
            )
            continue
        pinned = bool(names[response.ensemble_node])
        if not pinned and response.ensemble_node in restoring:
            problems.append(OWN_MACHINES)
            continue
        # Earlier releases let a machine without a location pass.
        if not (response.reasons or pinned) and may_be_rejected(
            response.location, rejected[response.ensemble_node]
        ):
            problems.append("its machine may be at a place that the deployment rejects")
            continue
        if not response.reasons and (
            reason := providers.explain_barred_bid(peer.did, response.terms.contract, pinned=pinned)
        ):
            problems.append(reason)
            continue
        if request.deployment and response.terms.gpus and response.ensemble_node in ensemble.nodes:
            jobs = list_node_frameworks(request.deployment, ensemble, response.ensemble_node)
            response = refuse_unusable_gpus(response, jobs)
        node = upsert_remote_node(peer, response.peer, response.handle, response.location)
        if not response.reasons and node.router_engine != response.terms.router:
            node.router_engine = response.terms.router
            Node.known.filter(pk=node.pk).update(router_engine=node.router_engine)
        reported_reasons = response.reasons or response.terms.beside
        reasons = [
            fill_reason_fields(
                {
                    "subject": response.ensemble_node,
                    **explain_unknown_feature(reported, str(node)),
                    "peer": str(node),
                }
            )
            for reported in reported_reasons
        ]
        barred = not (response.reasons or allowed.allows(peer.did))
        if barred:
            offer = RemoteOffer(
                response.ensemble_node, peer.did, str(node), parse_money_or_none(response.terms.price)
            )
            reasons = [allowed.explain_rejection(offer, get_site_name(peer.did))]
        Bid.objects.get_or_create(
            request=request,
            node=node,
            ensemble_node=response.ensemble_node,
            defaults={
                "verdict": Bid.Verdict.REFUSED if response.reasons or barred else Bid.Verdict.OFFERED,
                "bid": response.document,
                "reasons": reasons,
                "valid_until": response.terms.valid_until,
            },
        )
    if problems:
        record_unanswered_site(request, peer.did, "; ".join(dict.fromkeys(problems)))
    elif peer.did in request.unanswered:
        _clear_unanswered(request, peer.did)


def _clear_unanswered(request: BidRequest, did: str) -> None:
    """Remove the note why a site was not asked: it has answered all the same."""
    with transaction.atomic():
        row = BidRequest.objects.select_for_update(no_key=True).get(pk=request.pk)
        row.unanswered = {site: reason for site, reason in row.unanswered.items() if site != did}
        row.save(update_fields=["unanswered"])


def is_round_closed(request: BidRequest) -> bool:
    """Return whether a round takes no more answers."""
    return not BidRequest.objects.filter(pk=request.pk, closed_at=None).exists()


def compute_round_remaining_s(request: BidRequest) -> float:
    """Return for how many seconds a round still takes answers."""
    return (request.closes_at - timezone.now()).total_seconds() if request.closes_at else 0.0


def record_unanswered_site(request: BidRequest, did: str, reason: str, *, late: bool = False) -> None:
    """Note why a site has not answered, or what is wrong with its answer. `late`: the round was too short for it."""
    with transaction.atomic():
        row = BidRequest.objects.select_for_update(no_key=True).get(pk=request.pk)
        row.late_sites = [site for site in list_late_sites(row) if site != did]
        if late:
            row.late_sites.append(did)
        row.unanswered |= {did: reason[:500]}
        row.save(update_fields=["unanswered", "late_sites"])


def list_late_sites(request: BidRequest) -> list[str]:
    """Return the sites for which a round was too short. They have not refused."""
    # A late site whose answer has come after all is no longer among the unanswered ones.
    return [did for did in request.late_sites if did in request.unanswered]


def list_previously_late_sites(request: BidRequest) -> list[str]:
    """Return the sites that were late in the round before this one."""
    rows = BidRequest.objects.filter(deployment=request.deployment_id, round=request.round - 1)
    before = rows.only("unanswered", "late_sites").first() if request.round > 1 else None
    return list_late_sites(before) if before else []


def start_round_window(request_id: int, now: datetime) -> BidRequest | None:
    """Start the window of an open round, again if an earlier worker did not finish it.

    Return None if the round is closed or its deployment needs no bids any more.
    """
    rows = BidRequest.objects.filter(pk=request_id, closed_at=None).exclude(deployment=None)
    request = rows.select_related("deployment").first()
    if request is None or request.deployment is None:
        return None
    if request.deployment.stopping or not (request.standby or request.deployment.status in PLACING_STATUSES):
        close_round(request, now)
        return None
    window_s = NUMBERS.bid_window_s * (
        NUMBERS.bid_window_late_times if list_previously_late_sites(request) else 1
    )
    request.closes_at = now + timedelta(seconds=window_s)
    return request if rows.update(closes_at=request.closes_at) else None


def release_round(request: BidRequest) -> None:
    """Leave an open round to the next sweep, which need not wait for the end of its window."""
    BidRequest.objects.filter(pk=request.pk, closed_at=None).update(closes_at=None)


def close_round(request: BidRequest, now: datetime) -> None:
    """Close a round: it takes no more answers."""
    BidRequest.objects.filter(pk=request.pk, closed_at=None).update(closed_at=now)


def mark_round_decided(request: BidRequest, now: datetime) -> None:
    """Note that the placement has used a round's bids."""
    BidRequest.objects.filter(pk=request.pk).update(decided=True, closed_at=request.closed_at or now)


def list_uncollected_rounds(now: datetime) -> QuerySet[BidRequest, int]:
    """Return the open rounds that should be collected by now: their worker has died or was never told."""
    before = now - timedelta(seconds=NUMBERS.sites_sweep_s)
    late = Q(closes_at__lte=before) | Q(closes_at=None, created_at__lte=before)
    rows = BidRequest.objects.filter(late, closed_at=None).exclude(deployment=None)
    return rows.order_by("pk").values_list("pk", flat=True)


def is_round_abandoned(request: BidRequest, now: datetime) -> bool:
    """Return whether no worker has collected bids for an open round for a long time."""
    since = request.closes_at or request.created_at
    return now >= since + timedelta(seconds=NUMBERS.round_uncollected_s)


def is_round_stale(request: BidRequest, now: datetime) -> bool:
    """Return whether the bids of this site's nodes in a round expire soon."""
    return now >= request.created_at + timedelta(seconds=NUMBERS.bid_lifetime_s / 2)


def list_round_reasons(request: BidRequest) -> list[ReasonLine]:
    """Return the reasons of all refusals, and of all sites that did not answer.

    Refusals of nodes other than the pinned one come last: they do not help the person who pinned it. A bid that
    only lacks the owner's consent comes first.
    """
    refusal_reasons = [
        reason
        for reasons in request.bids.order_by("pk").values_list("reasons", flat=True)
        for reason in reasons or []
    ]
    refusal_reasons.sort(key=lambda reason: (reason.get("check") == "peer", reason.get("check") != CONSENT))
    silent = (
        [build_own_only_reason(request.own_only)]
        if request.own_only
        else describe_unanswered_sites(request.unanswered)
    )
    first = [reason for reason in refusal_reasons if reason.get("check") != "peer"]
    return first + silent + refusal_reasons[len(first) :]


def describe_unanswered_sites(reasons_by_site: Mapping[str, str]) -> list[ReasonLine]:
    """Return why sites did not bid, by DID, as reasons."""
    names = SiteNames()
    return [
        fill_reason_fields(
            {
                "subject": "a bid",
                "peer": names.name(did),
                "check": "answer",
                "message": f"{names.name(did)} did not bid: {text}",
            }
        )
        for did, text in reasons_by_site.items()
    ]


def wait_for_responses[Response](
    futures: Mapping[Peer, Future[Response]], deadline: float, has_sufficient_bids: Callable[[], bool]
) -> set[Peer]:
    """Wait until all sites have answered, or until `deadline`. Return the offline sites that were not awaited.

    Once the bids suffice, a slow site is awaited only for a while, and an offline one not at all.
    """
    started_at = last_response_at = time.monotonic()
    pending, is_checked = dict(futures), False
    while pending and (now := time.monotonic()) < deadline:
        offline = _list_offline_sites(pending)
        response_count, slow_count = len(futures) - len(pending), len(pending) - len(offline)
        # Wait longer when all sites are slow.
        is_quiet = now - last_response_at >= max(NUMBERS.bid_quiet_s, last_response_at - started_at)
        if not is_checked and (not slow_count or (is_quiet and response_count >= slow_count)):
            if has_sufficient_bids():
                return offline
            is_checked = True
        if wait(pending.values(), CHECK_S, FIRST_COMPLETED).done:
            pending = {peer: future for peer, future in pending.items() if not future.done()}
            last_response_at, is_checked = time.monotonic(), False
    return set()


def _list_offline_sites(peers: Collection[Peer]) -> set[Peer]:
    """Return the sites that will not answer. An iroh connection shows that sooner than a failed message does."""
    offline = {peer for peer in peers if peer.state == "unreachable"}
    if tunnelled := [peer for peer in peers if is_endpoint_address(peer.used_address)]:
        status = read_endpoint_status()
        offline -= {peer for peer in tunnelled if peer.endpoint_key in status.connections}
        offline |= {peer for peer in tunnelled if peer.endpoint_key in status.silent_keys}
    return offline


def load_largest_offer(deployment: Deployment) -> Resources:
    """Return the largest amounts among this site's offers and the deployment's bids.

    Other sites do not name their offers, only what was free when they bid.
    """
    own = Onboarding.objects.filter(node__site="", node__left_at=None).aggregate(
        ram_bytes=Max("ram_bytes", default=0), disk_bytes=Max("disk_bytes", default=0)
    )
    bids = Bid.objects.filter(request__deployment=deployment).exclude(node__site="")
    documents = bids.exclude(verdict=Bid.Verdict.REFUSED).values_list("bid", flat=True)
    amounts = [own, *(BidTerms.parse(document.get("Terms") or {}).free for document in documents)]
    return Resources(
        ram_bytes=max(amount.get("ram_bytes", 0) for amount in amounts),
        disk_bytes=max(amount.get("disk_bytes", 0) for amount in amounts),
    )
