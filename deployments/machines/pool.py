"""Reads the pool: the room on this site's machines and on those that other sites lend, and the sums.

Lent machines are known from the answers to a bid request for next to nothing. So a provider shows no more than in its
bids, and sites of every release answer. The last answer of each site is kept.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache as once
from functools import partial
from typing import Final

from django.core.cache import cache
from django.db.models import OuterRef, QuerySet, Subquery
from django.utils import timezone
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.key.custody import node_key
from capabilities.models import Identity
from capabilities.rules.times import DAY_S
from capabilities.selectors import get_site_identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import BidResponse, BidTerms, parse_bid_response
from deployments.bids.services.bid_terms import count_gpu_kinds
from deployments.bids.services.bidding import CAPACITY_CHECKS
from deployments.bids.services.rounds import build_local_bids, select_sites_for_bids
from deployments.ensemble.parse import parse_ensemble
from deployments.machines.messages import (
    PoolGpus,
    PoolMachine,
    PoolRequest,
    PoolResponse,
    PoolSite,
    PoolTotals,
)
from deployments.models import BidRequest
from deployments.plans.plan import PLAN_ENSEMBLE_ID, request_preview_bids, send_bid_request
from node.hosts.rules import get_own_leader_term
from node.hosts.selectors import get_leader_node
from node.machines.rules.gpu_state import find_gpu_states
from node.machines.rules.hardware import GpuUse, GpuUseDocument
from node.machines.services.balance import build_ledger_account
from node.models import Node, Onboarding, Peer, UsageSample
from node.peers.selectors.live_status import map_peer_connections
from node.peers.selectors.machines import MachineNames
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import InvalidSettingError, Rates
from node.profile.rules.preferences import is_interruptible
from node.selectors import get_own_site_name, nodes_visible_to, read_row_resources
from node.workers.selectors import compute_node_state, find_absence_start

# All people of this site together ask one site at most once in so many seconds.
ASK_EVERY_S: Final = 10
RESPONSE_MAX_AGE: Final = timedelta(seconds=45)
MINIMAL_ENSEMBLE: Final = """
version: V1
allocations:
  least:
    type: service
    executor: docker
    resources: {cpu: {cores: 0.05}, ram: {size: 64MiB}, disk: {size: 1MiB}}
    execution: {type: docker, image: any}
nodes: {least: {allocations: [least]}}
"""


def build_machine_pool(
    identity: Identity, request: PoolRequest, lenders: Sequence[PoolSite] = (), own_only: str = ""
) -> PoolResponse:
    """Return this site's machines and those of the `lenders`, as far as the request wants them.

    To a guest account, this site is one of the `lenders`.
    """
    if identity.is_guest_account:
        sites = list(lenders)
    else:
        sites = [
            PoolSite(name=get_own_site_name(), machines=list_own_machines(nodes_visible_to(identity))),
            *lenders,
        ]
    totals = _sum_pool_capacity(sites)
    if request.filters:
        for site in sites:
            site.machines = list(filter(request.matches, site.machines))
        sites = [site for site in sites if site.machines]
    return PoolResponse(sites=sites, totals=totals, own_only=own_only)


def build_site_for_guest(guest: Identity) -> PoolSite:
    """Return this site as a pooled site would see it: by the bids of the machines that offer anything."""
    now, requested = timezone.now(), _build_minimal_request()
    request = BidRequest(site=guest.did, ensemble_id=PLAN_ENSEMBLE_ID, round=0)
    offering = set(Onboarding.objects.values_list("node", flat=True))
    machines = []
    for bid in build_local_bids(request, requested, None, owner=guest, now=now):
        if bid.node.pk in offering:
            keys = {bid.node.peer_id: node_key().public}
            response = parse_bid_response(bid.bid, ensemble_id=PLAN_ENSEMBLE_ID, nonce=0, keys=keys)
            machines.append(_build_lent_machine(bid.node.name, response))
    return PoolSite(name=get_own_site_name(), did=get_site_identity().did, answered_at=now, machines=machines)


def list_own_machines(rows: QuerySet[Node]) -> list[PoolMachine]:
    """Return the state and the room of these nodes of this site, with a fixed number of queries."""
    now = timezone.now()
    samples = UsageSample.objects.filter(node=OuterRef("pk")).order_by("-at")
    sampled = rows.annotate(sampled_gpus=Subquery(samples.values("gpus")[:1]))
    nodes = list(sampled.select_related("onboarding").prefetch_related("reservations").order_by("name"))
    host = (
        get_leader_node()
        if get_own_leader_term()
        else min(nodes, key=lambda node: (node.created_at, node.pk), default=None)
    )
    return [_build_own_machine(node, node.sampled_gpus or (), now, is_host=node == host) for node in nodes]


def _build_own_machine(
    node: Node, sampled_gpus: Sequence[GpuUseDocument], now: datetime, *, is_host: bool
) -> PoolMachine:
    machine = PoolMachine(
        name=node.name,
        peer_id=node.peer_id,
        node_id=str(node.pk),
        state=compute_node_state(node, now),
        away_since=find_absence_start(node, now),
        is_host=is_host,
        interruptible=is_interruptible(node.preferences),
    )
    if hasattr(node, "onboarding"):
        offered, held = (
            read_row_resources(node.onboarding, node),
            build_ledger_account(node.reservations.all(), now).compute_peak_held(),
        )
        machine.centicores, machine.memory_bytes = offered.cpu_centicores, offered.ram_bytes
        machine.centicores_free = max(0, offered.cpu_centicores - held.cpu_centicores)
        machine.memory_free_bytes = max(0, offered.ram_bytes - held.ram_bytes)
        uses = map(GpuUse.parse, sampled_gpus)
        states = find_gpu_states(offered.gpus, uses, held.gpus, node.onboarding.gpu_faults)
        machine.gpus = [PoolGpus(**kind._asdict()) for kind in count_gpu_kinds(states)]
        if machine.state == "ready" and not (machine.centicores_free and machine.memory_free_bytes):
            machine.state = "full"
    return machine


def _sum_pool_capacity(sites: Sequence[PoolSite]) -> PoolTotals:
    present = [
        machine
        for site in sites
        if site.current
        for machine in site.machines
        if machine.state in ("ready", "full")
    ]
    ready = [machine for machine in present if machine.state == "ready"]
    cores = [machine.centicores_free or 0 for machine in ready]
    memory = [machine.memory_free_bytes or 0 for machine in ready]
    return PoolTotals(
        gpus_free=sum(machine.gpus_free for machine in ready),
        gpus=sum(kind.offered for machine in present for kind in machine.gpus),
        centicores_free=sum(cores),
        centicores_most=max(cores, default=0),
        memory_free_bytes=sum(memory),
        memory_most_bytes=max(memory, default=0),
    )


@once
def _build_minimal_request() -> RequestedEnsemble:
    return RequestedEnsemble.from_ensemble(parse_ensemble(MINIMAL_ENSEMBLE).require_ensemble())


def list_lending_sites(*, refresh: bool) -> list[PoolSite]:
    """Return the sites that lend to this one, by name. With `refresh`, wait for new answers first."""
    peers = list(
        Peer.objects.filter(
            did__in=select_sites_for_bids(_build_minimal_request(), get_site_identity())[0],
            agreement_ended_at=None,
        )
    )
    if due := [peer for peer in peers if refresh and cache.add(f"pool-asked:{peer.did}", 1, ASK_EVERY_S)]:
        with ThreadPoolExecutor(min(len(due), NUMBERS.bid_requests_at_once), "pool") as pool:
            for peer, answers, reason in pool.map(
                partial(request_preview_bids, send_bid_request, _build_minimal_request(), predecessors={}),
                due,
            ):
                _cache_site_response(peer, answers, reason)
    names, now = SiteNames(), timezone.now()
    sites = [_load_cached_site(peer, names.name(peer.did), now) for peer in peers]
    connections = map_peer_connections(peers)
    for site, peer in zip(sites, peers, strict=True):
        site.offline = peer.is_offline
        if site.current and connections[peer.did].path:
            site.path, site.rtt_ms = connections[peer.did]
    return sorted(sites, key=lambda site: site.name)


def _cache_site_response(peer: Peer, answers: list[BidResponse], reason: str) -> None:
    now = timezone.now()
    site = _load_cached_site(peer, "", now)
    site.why = reason
    if not reason:
        names = MachineNames()
        site.answered_at = now
        site.machines = [
            _build_lent_machine(names.format_name(peer, response.peer), response) for response in answers
        ]
    cache.set(f"pool:{peer.did}", site.wire(), DAY_S)


def _load_cached_site(peer: Peer, name: str, now: datetime) -> PoolSite:
    site = PoolSite(name=name, did=peer.did)
    with suppress(ValidationError):  # nothing is kept, or it is of another release
        site = PoolSite.model_validate(cache.get(f"pool:{peer.did}"))
    site.name = name
    site.current = not site.why and site.answered_at is not None and now - site.answered_at < RESPONSE_MAX_AGE
    return site


def _build_lent_machine(name: str, response: BidResponse) -> PoolMachine:
    place = response.location.get("city") or response.location.get("country", "")
    machine = PoolMachine(name=name, peer_id=response.peer, state="ready", location=place)
    if others := [reason for reason in response.reasons if reason.get("check") not in CAPACITY_CHECKS]:
        machine.state, machine.why = "declines", others[0].get("message", "")
    elif response.reasons:
        machine.state = "full"
    else:
        machine.centicores_free = response.terms.free.get("cpu_centicores")
        machine.memory_free_bytes = response.terms.free.get("ram_bytes")
        machine.gpus = [PoolGpus(**kind._asdict()) for kind in response.terms.gpus]
        machine.interruptible = response.terms.interruptible
        machine.price = _format_price(response.terms)
    return machine


def _format_price(terms: BidTerms) -> str:
    if terms.contract:
        return "as in the contract"
    if not (terms.rates or terms.price):
        return ""
    try:
        rates = Rates.parse(terms.rates or terms.price)
    except InvalidSettingError:
        return "not readable"
    return "" if rates.is_free else rates.words
