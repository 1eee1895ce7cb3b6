"""The machines that other sites lend: their answers to a request for bids on next to nothing.

So a provider shows no more than in its bids, and sites of every release answer. The last answer of each site is kept.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache as once
from functools import partial
from typing import Final

from django.core.cache import cache
from django.utils import timezone
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.times import DAY_S
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import BidResponse, BidTerms
from deployments.bids.services.alternatives import CAPACITY_CHECKS
from deployments.bids.services.rounds import select_sites_for_bids
from deployments.ensemble.parse import parse_ensemble
from deployments.machines.messages import PoolGpus, PoolMachine, PoolSite
from deployments.plans.plan import request_preview_bids, send_bid_request
from node.models import Peer
from node.peers.selectors.live_status import map_peer_connections
from node.peers.selectors.machines import MachineNames
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import InvalidSettingError, Rates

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


@once
def _build_minimal_request() -> RequestedEnsemble:
    return RequestedEnsemble.from_ensemble(parse_ensemble(MINIMAL_ENSEMBLE).require_ensemble())


def list_lending_sites(*, refresh: bool) -> list[PoolSite]:
    """Return the sites that lend to this one, by name. With `refresh`, wait for new answers first."""
    peers = list(
        Peer.objects.filter(
            did__in=select_sites_for_bids(_build_minimal_request())[0], agreement_ended_at=None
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
