"""The machines that other sites lend: their answers to a request for bids on next to nothing.

So a provider shows no more than in its bids, and sites of every release answer. The last answer of each site is kept.
"""

from __future__ import annotations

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
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.rules.signed import Answer, Terms
from deployments.placement.bids.services.alternatives import TOGETHER
from deployments.placement.bids.services.rounds import sites_to_ask
from deployments.placement.plan.services import answers_of, bids_from
from deployments.placement.pool.messages import PoolGpus, PoolMachine, PoolSite
from deployments.spec.ensemble import parse
from node.capability.rules.money import FREE, InvalidSettingError, Rates
from node.models import Node, Peer
from node.peers.selectors.names import SiteNames
from node.peers.services.remote_nodes import choose_remote_node_name

# All people of this site together ask one site at most once in so many seconds.
ASK_EVERY_S: Final = 10
CURRENT: Final = timedelta(seconds=45)
LEAST: Final = """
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
def _least() -> Requested:
    return Requested.of(parse(LEAST).required())


def lending_sites(*, ask: bool) -> list[PoolSite]:
    """Return the sites that lend to this one, by name. With `ask`, wait for new answers first."""
    peers = list(Peer.objects.filter(did__in=sites_to_ask(_least())[0]))
    if due := [peer for peer in peers if ask and cache.add(f"pool-asked:{peer.did}", 1, ASK_EVERY_S)]:
        with ThreadPoolExecutor(min(len(due), NUMBERS.bid_requests_at_once), "pool") as pool:
            for peer, answers, why in pool.map(
                partial(answers_of, bids_from, _least(), predecessors={}), due
            ):
                _keep(peer, answers, why)
    names, now = SiteNames(), timezone.now()
    return sorted((_last(peer, names.name(peer.did), now) for peer in peers), key=lambda site: site.name)


def _keep(peer: Peer, answers: list[Answer], why: str) -> None:
    now = timezone.now()
    site = _last(peer, "", now)
    site.why = why
    if not why:
        known = dict(Node.known.filter(site=peer.did).values_list("peer_id", "name"))
        site.answered_at = now
        site.machines = [
            _machine(known.get(one.peer) or choose_remote_node_name(peer, one.peer), one) for one in answers
        ]
    cache.set(f"pool:{peer.did}", site.wire(), DAY_S)


def _last(peer: Peer, name: str, now: datetime) -> PoolSite:
    site = PoolSite(name=name, did=peer.did)
    with suppress(ValidationError):  # nothing is kept, or it is of another release
        site = PoolSite.model_validate(cache.get(f"pool:{peer.did}"))
    site.name = name
    site.current = not site.why and site.answered_at is not None and now - site.answered_at < CURRENT
    return site


def _machine(name: str, answer: Answer) -> PoolMachine:
    place = answer.location.get("city") or answer.location.get("country", "")
    machine = PoolMachine(name=name, peer_id=answer.peer, state="ready", location=place)
    if others := [one for one in answer.reasons if one.get("check") not in TOGETHER]:
        machine.state, machine.why = "declines", others[0].get("message", "")
    elif answer.reasons:
        machine.state = "full"
    else:
        machine.centicores_free = answer.terms.free.get("cpu_centicores")
        machine.memory_free_bytes = answer.terms.free.get("ram_bytes")
        machine.gpus = [PoolGpus(**kind._asdict()) for kind in answer.terms.gpus]
        machine.interruptible = answer.terms.interruptible
        machine.price = _price(answer.terms)
    return machine


def _price(terms: Terms) -> str:
    if terms.contract:
        return "as in the contract"
    try:
        words = Rates.parse(rates).words if (rates := terms.rates or terms.price) else FREE
    except InvalidSettingError:
        return "not readable"
    return "" if words == FREE else words
