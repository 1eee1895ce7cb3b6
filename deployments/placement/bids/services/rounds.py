"""Bidding rounds: open one with the bids of this site's nodes, add those of other sites, and close it."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any

from django.db import transaction
from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import read_once
from deployments.billing.cost.services.cover import Cover, Providers
from deployments.lifecycle.rights.services import rights_on
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Bid, BidRequest, Deployment, Part
from deployments.placement.bids.rules.request import LATER_FEATURES, PARTS_SINCE, Requested, contracts_of
from deployments.placement.bids.rules.signed import answer_read
from deployments.placement.bids.services.alternatives import alternatives
from deployments.placement.bids.services.bid_terms import Bidder, hosts_of
from deployments.placement.bids.services.bidding import offers
from deployments.placement.bids.services.locks import bid_lock
from deployments.placement.bids.services.predecessors import predecessors_named
from deployments.placement.bids.services.shortlist import answering, bids_enough, first_nodes
from deployments.placement.consent.rules import CONSENT, AllowedSites, Offered, own_only_line
from deployments.placement.consent.selectors import allowed_sites_of
from deployments.remote.lending.pauses import list_pauses_for
from deployments.remote.rules.offline import OFFLINE_SINCE
from deployments.rules import states
from deployments.rules.paths import COMMIT, PART
from deployments.rules.reasons import Line, complete, line
from node.capability.rules.money import parse_money_or_none
from node.capability.rules.preferences import get_offline_limit_s
from node.machine.rules.hardware import UsageDocument
from node.machine.services.capacity import CapacityChecker
from node.machine.services.hardware import usage_of
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node, Peer
from node.outside import OUTSIDE
from node.peers.selectors.agreements import has_portable_delegation, list_sites_allowing
from node.peers.selectors.names import SiteNames, get_site_name
from node.peers.services.host import is_p2p_host_up
from node.peers.services.remote_nodes import map_peer_signing_keys, upsert_remote_node

REQUEST = "/dms/deployment/request"
COLLECT = "workers.tasks.rounds.collect"
EXCLUDED = "the ensemble excludes it"
OWN_MACHINES = "`failure_recovery: restore` works only on the machines of this site"
LATE = "it has not answered in time"
UNASKED = "this site was too busy to ask it in time"
LOOKING = (states.PREPARING, states.UPDATING)


def round_open(
    deployment: Deployment,
    requested: Requested,
    usage: UsageDocument | None,
    now: datetime,
    ahead: QueueAhead = NOBODY_AHEAD,
    *,
    standby: str = "",
) -> tuple[BidRequest, list[Bid]]:
    """Store the bid request, with the answers of this site's nodes and the other sites to ask.

    The round closes at once if there is no site to ask, none to reach by gossip and no edge to measure. In that case
    return the answers, which the decision about them stores. Otherwise the round's window begins when a worker starts
    to collect bids (`round_begin`).
    """
    # Before the second round, no site can have refused or lost anything.
    without = refusers(deployment) if deployment.attempt > 1 else {}
    asked, silent = sites_to_ask(requested, (_without_parts() if standby else {}) | without)
    if standby:
        silent = {did: why for did, why in silent.items() if why != EXCLUDED}  # it is there already
    others = asked or (silent and OUTSIDE.network is not None and is_p2p_host_up())
    own_only = allowed_sites_of(deployment).own_only if asked or silent else ""
    if own_only:
        asked, silent, others = [], dict.fromkeys((*asked, *silent), own_only), False
    others = others or _has_remote_edges(deployment)
    row = BidRequest.objects.create(
        deployment=deployment,
        ensemble_id=deployment.pk,
        round=deployment.attempt,
        standby=standby,
        request=requested.document(deployment.pk, deployment.attempt),
        outdated=dict(requested.outdated),
        asked=asked,
        unanswered=silent,
        own_only=own_only,
        closed_at=None if others else now,
        decided=not others,
    )
    bids = own_answers(row, requested, usage, owner=deployment.owner, now=now, ahead=ahead)
    if not others:
        return row, bids
    Bid.objects.bulk_create(bids)
    return row, []


def _has_remote_edges(deployment: Deployment) -> bool:
    """Return whether the deployment has edges and allocations on other sites: their connections must be measured."""
    return (
        bool(ensemble_in(deployment.version_id).edges)
        and deployment.allocations.exclude(node__site="").exists()
    )


def own_answers(
    request: BidRequest,
    requested: Requested,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    now: datetime,
    ahead: QueueAhead = NOBODY_AHEAD,
) -> list[Bid]:
    """Return the signed bids and refusals of this site's nodes, not yet stored."""
    oldest = first_nodes()
    bids, enough = list[Bid](), bids_enough(requested, oldest)
    contract = Cover.of(owner, requested.contracts, now).contract
    asking_site = Peer.objects.filter(did=request.site).only("version").first() if request.site else None
    knows_limit = asking_site is not None and asking_site.has_min_release(OFFLINE_SINCE)
    for node in answering(requested, oldest):
        host = oldest[0]
        # `usage` was measured on the host node; for the others the last sample counts.
        measured = (usage or usage_of(node)) if node == host else None
        first = ahead if node == host else ahead.get_for_node(node)
        fitting = CapacityChecker(node, measured, ahead=first, claimant=requested.claimant)
        spare = fitting.compute_spare_capacity(own=not request.site)
        bidder = Bidder(
            node,
            request.ensemble_id,
            request.round,
            now,
            spare,
            hosts_of([node], host)[node.pk],
            rights_on(node, owner),
            contract,
            get_offline_limit_s(node.preferences) if knows_limit else None,
            closed_gpus=bool(spare.gpus)
            and any(pause.covers(node.pk) for pause in list_pauses_for(owner, now)),
        )
        found = offers(node, requested, measured, owner=owner, fitting=fitting)
        instead = alternatives(node, requested, measured, found, owner=owner, ahead=first)
        if request.site and request.pk:
            _lock(node, request, requested, found, owner, now)
        for asked in requested.nodes:
            reasons = found[asked.name]
            row = Bid(request=request, node=node, ensemble_node=asked.name, reasons=reasons)
            if reasons and asked.name not in instead.names:
                row.verdict, row.bid = Bid.Verdict.REFUSED, bidder.refusal(asked, reasons)
            else:
                row.bid, terms = bidder.offer(asked, reasons, instead.gpu_nodes)
                row.verdict, row.valid_until = Bid.Verdict.OFFERED, terms.valid_until
            bids.append(row)
        if enough and sum(row.verdict == Bid.Verdict.OFFERED for row in bids) >= enough:
            break
    return bids


def _lock(
    node: Node,
    request: BidRequest,
    requested: Requested,
    found: dict[str, list[Line]],
    owner: Identity,
    now: datetime,
) -> None:
    """Reserve what the node offers to another site; turn bids into refusals if that fails."""
    offered = [asked for asked in requested.on(node.pk).nodes if not found[asked.name]]
    for reason in bid_lock(node, request, offered, owner, now, requested.claimant.predecessors):
        for asked in offered:
            found[asked.name].append(line(reason, subject=asked.name, peer=node.name))


@read_once
def own_nodes() -> list[Node]:
    """Return this site's nodes, the host node first."""
    return list(Node.objects.select_related("identity").order_by("created_at", "pk"))


@read_once
def _peers() -> list[Peer]:
    return list(Peer.objects.order_by("pk"))


def sites_to_ask(
    requested: Requested, without: Mapping[str, str] = MappingProxyType({})
) -> tuple[list[str], dict[str, str]]:
    """Return the DIDs of the sites to ask, and for each other known site the reason why it is not asked.

    `without` names sites to leave out, each with the reason.
    """
    if not (peers := _peers()):
        return [], {}
    now_ns = time.time_ns()
    allowed = list_sites_allowing(REQUEST, now_ns)
    # Two sites without an agreement may work for each other if a third site let both into its network.
    by_others = has_portable_delegation(REQUEST, now_ns)
    later = sorted(requested.later_features)
    asked, silent = [], {}
    pins = {node.peer for node in requested.nodes}
    providers = Providers(requested.contracts)
    for peer in peers:
        ids = set(map_peer_signing_keys(peer))
        if "" not in pins and not pins & ids:
            continue
        if ids <= requested.excluded:
            silent[peer.did] = EXCLUDED
        elif not pins & ids and all(node.restores for node in requested.nodes if not node.peer):
            silent[peer.did] = OWN_MACHINES
        elif peer.did in without:
            silent[peer.did] = without[peer.did]
        elif why := providers.bars(peer.did, pinned=bool(pins & ids)):
            silent[peer.did] = why
        elif peer.greeted_at and (
            unknown := [one for one in later if not peer.has_min_release(LATER_FEATURES[one])]
        ):
            runs = f"release {peer.version}" if peer.version else "an earlier release"
            needed = ", ".join(f"{one} needs release {LATER_FEATURES[one]}" for one in unknown)
            silent[peer.did] = f"it runs {runs}, and {needed}"
        elif peer.did not in allowed and not by_others:
            silent[peer.did] = f"this site has no token that allows it to call {REQUEST} there"
        else:
            asked.append(peer.did)
    return asked, silent


def refusers(deployment: Deployment) -> dict[str, str]:
    """Return the sites to leave out of a round, each with the reason."""
    found = {}
    for part in deployment.parts.order_by("pk"):
        if _lately(part):
            found[part.site] = f"it did not keep an earlier bid: {part.problem.get('detail', '')}"
        elif part.lost_at is not None:
            found[part.site] = "it was lost, and has not been heard of since"
        elif part.whole and part.state != states.PartState.ENDED and not changes_parts(part.site):
            found[part.site] = "it has a part of this deployment, and its release cannot take a second one"
    return found


def refused_lately(deployment: Deployment) -> bool:
    """Return whether a site is left out for a while because it broke a bid: it may bid again later."""
    return any(map(_lately, deployment.parts.all()))


def _lately(part: Part) -> bool:
    since = timezone.now() - timedelta(seconds=NUMBERS.part_refused_s)
    return part.refused_at is not None and part.refused_at > since


def changes_parts(site: str) -> bool:
    """Say whether a site runs a release that can change a part, and this site's tokens let it ask for that."""
    peer = Peer.objects.filter(did=site).only("version").first()
    if peer is None or not peer.has_min_release(PARTS_SINCE):
        return False
    now_ns = time.time_ns()
    # A token may name only the messages of earlier releases.
    return site in list_sites_allowing(PART, now_ns) or (
        site not in list_sites_allowing(COMMIT, now_ns) and has_portable_delegation(PART, now_ns)
    )


def _without_parts() -> dict[str, str]:
    """Return the sites that prepare nothing, as their tokens name only the messages of earlier releases."""
    now_ns = time.time_ns()
    sites = set(list_sites_allowing(COMMIT, now_ns)).difference(list_sites_allowing(PART, now_ns))
    return dict.fromkeys(sites, f"this site has no token that allows it to call {PART} there")


def request_for(request: BidRequest, peer: Peer) -> dict[str, Any] | None:
    """Return the bid request for one site, without ensemble nodes pinned to others; None if none remains."""
    ids = map_peer_signing_keys(peer)
    listed = [item for item in request.request["Request"] if item["V1"].get("Peer", "") in {"", *ids}]
    return request.request | {"Request": listed} | predecessors_named(request, peer) if listed else None


def round_answered(request: BidRequest, peer: Peer, document: Any) -> None:
    """Store the valid bids and refusals of a site's answer, and note what is wrong with the others.

    The bid of a site that the deployment may not use is stored as a refusal, so no placement ever sees it.
    """
    allowed = allowed_sites_of(request.deployment) if request.deployment else AllowedSites()
    faults: list[str] = []
    names = {item["V1"]["NodeID"]: item["V1"].get("Peer", "") for item in request.request["Request"]}
    keys, providers = map_peer_signing_keys(peer), Providers(contracts_of(request.request))
    nodes = ensemble_in(request.deployment.version_id).nodes if request.deployment else {}
    restoring = {name for name, spec in nodes.items() if spec.restores}
    listed = document.get("Bids") if isinstance(document, dict) else None
    if not isinstance(listed, list):
        faults.append("its answer has no list of bids")
        listed = []
    for item in listed[: len(names) * NUMBERS.peer_addresses_max]:
        try:
            answer = answer_read(item, ensemble_id=request.ensemble_id, nonce=request.round, keys=keys)
        except Refusal as fault:
            faults.append(fault.detail)
            continue
        if answer.ensemble_node not in names:
            faults.append(f"it bids for {answer.ensemble_node[:64]}, which was not requested")
            continue
        if answer.peer in request.request.get("PeerExclusion", ()):
            faults.append(f"it bids for {answer.ensemble_node}, although the ensemble excludes it")
            continue
        if names[answer.ensemble_node] not in {"", answer.peer}:
            faults.append(f"it bids for {answer.ensemble_node}, which is pinned to another peer")
            continue
        pinned = bool(names[answer.ensemble_node])
        if not pinned and answer.ensemble_node in restoring:
            faults.append(OWN_MACHINES)
            continue
        if not answer.reasons and (why := providers.bars_bid(peer.did, answer.terms.contract, pinned=pinned)):
            faults.append(why)
            continue
        node = upsert_remote_node(peer, answer.peer, answer.handle, answer.location)
        if not answer.reasons and node.router_engine != answer.terms.router:
            node.router_engine = answer.terms.router
            Node.known.filter(pk=node.pk).update(router_engine=node.router_engine)
        told = answer.reasons or answer.terms.beside
        reasons = [complete({"subject": answer.ensemble_node, **one, "peer": str(node)}) for one in told]
        barred = not (answer.reasons or allowed.allows(peer.did))
        if barred:
            offer = Offered(
                answer.ensemble_node, peer.did, str(node), parse_money_or_none(answer.terms.price)
            )
            reasons = [allowed.against(offer, get_site_name(peer.did))]
        Bid.objects.get_or_create(
            request=request,
            node=node,
            ensemble_node=answer.ensemble_node,
            defaults={
                "verdict": Bid.Verdict.REFUSED if answer.reasons or barred else Bid.Verdict.OFFERED,
                "bid": answer.document,
                "reasons": reasons,
                "valid_until": answer.terms.valid_until,
            },
        )
    if faults:
        round_silent(request, peer.did, "; ".join(dict.fromkeys(faults)))
    elif peer.did in request.unanswered:
        _round_heard(request, peer.did)


def _round_heard(request: BidRequest, did: str) -> None:
    """Remove the note why a site was not asked: it has answered all the same."""
    with transaction.atomic():
        row = BidRequest.objects.select_for_update(no_key=True).get(pk=request.pk)
        row.unanswered = {one: why for one, why in row.unanswered.items() if one != did}
        row.save(update_fields=["unanswered"])


def round_over(request: BidRequest) -> bool:
    """Return whether a round takes no more answers."""
    return not BidRequest.objects.filter(pk=request.pk, closed_at=None).exists()


def time_left_s(request: BidRequest) -> float:
    """Return for how many seconds a round still takes answers."""
    return (request.closes_at - timezone.now()).total_seconds() if request.closes_at else 0.0


def round_silent(request: BidRequest, did: str, why: str) -> None:
    """Note why a site has not answered, or what is wrong with its answer."""
    with transaction.atomic():
        row = BidRequest.objects.select_for_update(no_key=True).get(pk=request.pk)
        row.unanswered |= {did: why[:500]}
        row.save(update_fields=["unanswered"])


def late_in(request: BidRequest) -> list[str]:
    """Return the sites for which a round was too short. They have not refused."""
    return [did for did, why in request.unanswered.items() if why.startswith((LATE, UNASKED))]


def late_before(request: BidRequest) -> list[str]:
    """Return the sites that were late in the round before this one."""
    rows = BidRequest.objects.filter(deployment=request.deployment_id, round=request.round - 1)
    before = rows.only("unanswered").first() if request.round > 1 else None
    return late_in(before) if before else []


def round_begin(request_id: int, now: datetime) -> BidRequest | None:
    """Start the window of an open round, again if an earlier worker did not finish it.

    Return None if the round is closed or its deployment needs no bids any more.
    """
    rows = BidRequest.objects.filter(pk=request_id, closed_at=None).exclude(deployment=None)
    request = rows.select_related("deployment").first()
    if request is None or request.deployment is None:
        return None
    if request.deployment.stopping or not (request.standby or request.deployment.status in LOOKING):
        round_close(request, now)
        return None
    window_s = NUMBERS.bid_window_s * (NUMBERS.bid_window_late_times if late_before(request) else 1)
    request.closes_at = now + timedelta(seconds=window_s)
    return request if rows.update(closes_at=request.closes_at) else None


def round_let_go(request: BidRequest) -> None:
    """Leave an open round to the next sweep, which need not wait for the end of its window."""
    BidRequest.objects.filter(pk=request.pk, closed_at=None).update(closes_at=None)


def round_close(request: BidRequest, now: datetime) -> None:
    """Close a round: it takes no more answers."""
    BidRequest.objects.filter(pk=request.pk, closed_at=None).update(closed_at=now)


def round_end(request: BidRequest, now: datetime) -> None:
    """Note that the placement has used a round's bids."""
    BidRequest.objects.filter(pk=request.pk).update(decided=True, closed_at=request.closed_at or now)


def rounds_uncollected(now: datetime) -> QuerySet[BidRequest, int]:
    """Return the open rounds that should be collected by now: their worker has died or was never told."""
    before = now - timedelta(seconds=NUMBERS.sites_sweep_s)
    late = Q(closes_at__lte=before) | Q(closes_at=None, created_at__lte=before)
    rows = BidRequest.objects.filter(late, closed_at=None).exclude(deployment=None)
    return rows.order_by("pk").values_list("pk", flat=True)


def round_left_alone(request: BidRequest, now: datetime) -> bool:
    """Return whether no worker has collected bids for an open round for a long time."""
    since = request.closes_at or request.created_at
    return now >= since + timedelta(seconds=NUMBERS.round_uncollected_s)


def round_old(request: BidRequest, now: datetime) -> bool:
    """Return whether the bids of this site's nodes in a round expire soon."""
    return now >= request.created_at + timedelta(seconds=NUMBERS.bid_lifetime_s / 2)


def reasons_of(request: BidRequest) -> list[Line]:
    """Return the reasons of all refusals, and of all sites that did not answer.

    Refusals of nodes other than the pinned one come last: they do not help the person who pinned it. A bid that
    only lacks the owner's consent comes first.
    """
    found = [
        reason
        for reasons in request.bids.order_by("pk").values_list("reasons", flat=True)
        for reason in reasons or []
    ]
    found.sort(key=lambda reason: (reason.get("check") == "peer", reason.get("check") != CONSENT))
    silent = [own_only_line(request.own_only)] if request.own_only else silent_lines(request.unanswered)
    first = [reason for reason in found if reason.get("check") != "peer"]
    return first + silent + found[len(first) :]


def silent_lines(why: Mapping[str, str]) -> list[Line]:
    """Return why sites did not bid, by DID, as reasons."""
    names = SiteNames()
    return [
        complete(
            {
                "subject": "a bid",
                "peer": names.name(did),
                "check": "answer",
                "message": f"{names.name(did)} did not bid: {text}",
            }
        )
        for did, text in why.items()
    ]
