"""Measurements for an ensemble's edges: latency and bandwidth between the sites that bid."""

from __future__ import annotations

import functools
import logging
from collections.abc import Mapping, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from itertools import chain, product
from typing import Any

from django.db import connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import BidRequest
from deployments.placement.graph.rules import LinkMeasure
from deployments.placement.matching import Links
from deployments.placement.services.choice import (
    Priced,
    cheapest_first,
    light_limits,
    measured_edges,
    offered_in,
    priced_of,
)
from deployments.rules.states import Desired
from deployments.spec.ensemble.model import Ensemble
from node.logger.rules.context import wrap_with_current_context
from node.models import Node, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.connections import measure_peer_bandwidth_kbps, measure_peer_rtt_ms
from node.peers.services.sending import build_peer_destination, invoke_peer

logger = logging.getLogger(__name__)
EDGE = "/dms/deployment/constraint/edge"
Pair = tuple[str, str]


def edges_measure(request: BidRequest) -> None:
    """Measure the connections between a round's bidders that the ensemble's edges may use, and store the results.

    The measurements have a time limit of their own after the bidding window, so late bids do not shorten it.
    """
    if request.deployment is None:
        return
    ensemble = ensemble_now(request.deployment)
    if not measured_edges(ensemble):
        return
    until = timezone.now() + timedelta(seconds=NUMBERS.edge_window_s)
    priced = priced_of(offered_in(request, timezone.now()))
    by_node = cheapest_first(ensemble, priced)
    for row in request.deployment.allocations.exclude(desired=Desired.RETIRE).select_related("node"):
        by_node.setdefault(row.ensemble_node, []).append(row.node)
        priced.append(Priced(row.ensemble_node, row.node))
    links = links_between(ensemble, by_node, request.ensemble_id, until, light_limits(priced))
    if links:
        BidRequest.objects.filter(pk=request.pk).update(links=links)


def links_between(
    ensemble: Ensemble,
    by_node: Mapping[str, Sequence[Node]],
    ensemble_id: str,
    until: datetime,
    light: Links,
) -> list[LinkMeasure]:
    """Measure the connections between nodes that may run the two ends of an edge.

    Return them with source, target, by, and rtt_ms or error. If an edge limits the bandwidth, there is also bw_kbps,
    which is None within one site. `by_node` has the bidders for each ensemble node, cheapest first; if there are too
    many sites, the last ones are left out. Connections that `light` rules out are not measured.
    """
    nodes, wide = likely(ensemble, by_node, light)
    pairs = sorted(_ways(nodes))
    if not pairs:
        return []
    measure = wrap_with_current_context(functools.partial(_one, ensemble_id, until, wide))
    with ThreadPoolExecutor(min(len(pairs), NUMBERS.bid_requests_at_once), "edges") as pool:
        measured = dict(zip(pairs, pool.map(measure, pairs), strict=True))
    links = []
    for (source, target), (one, other) in nodes.items():
        way = _sites(one, other)
        link: LinkMeasure = {"source": source, "target": target, "by": one.site, **measured[way]}
        if way not in wide:
            link.pop("bw_kbps", None)
        links.append(link)
    return links


def likely(
    ensemble: Ensemble, by_node: Mapping[str, Sequence[Node]], light: Links
) -> tuple[dict[Pair, tuple[Node, Node]], set[Pair]]:
    """Return the pairs of nodes that an edge may connect, and the pairs of sites whose bandwidth matters.

    For each ensemble node, the same number of sites is considered: as many as can be measured in time. Pairs that the
    speed of light rules out do not count.
    """
    sites = {name: _by_site(nodes) for name, nodes in by_node.items()}
    found: tuple[dict[Pair, tuple[Node, Node]], set[Pair]] = ({}, set())
    for at in range(max(map(len, sites.values()), default=0)):
        nodes, wide = _tied(ensemble, sites, at, light)
        more = (found[0] | nodes, found[1] | wide)
        ways = sum(source != target for source, target in _ways(more[0]))
        if found[0] and (ways > NUMBERS.edge_ways_max or len(more[1]) > NUMBERS.edge_widths_max):
            break
        found = more
    return found


def _by_site(nodes: Sequence[Node]) -> list[list[Node]]:
    found: dict[str, list[Node]] = {}
    for node in nodes:
        found.setdefault(node.site, []).append(node)
    return list(found.values())


def _tied(
    ensemble: Ensemble, sites: Mapping[str, Sequence[Sequence[Node]]], at: int, light: Links
) -> tuple[dict[Pair, tuple[Node, Node]], set[Pair]]:
    """Return the same for only the sites at position `at`: their nodes paired with those of the sites up to `at`."""
    nodes: dict[Pair, tuple[Node, Node]] = {}
    wide: set[Pair] = set()
    for edge in measured_edges(ensemble):
        sources, targets = sites.get(edge.source, ()), sites.get(edge.target, ())
        for one, other in chain(
            product(chain(*sources[at : at + 1]), chain(*targets[: at + 1])),
            product(chain(*sources[:at]), chain(*targets[at : at + 1])),
        ):
            pair = (str(one.pk), str(other.pk))
            if one.pk != other.pk and light.possible(*pair, edge.rtt_ms):
                nodes[pair] = (one, other)
                if edge.bw_kbps:
                    wide.add(_sites(one, other))
    return nodes, wide


def _ways(nodes: Mapping[Pair, tuple[Node, Node]]) -> set[Pair]:
    return {_sites(one, other) for one, other in nodes.values()}


def _sites(one: Node, other: Node) -> Pair:
    """Return the sites of the two ends, first the one that measures: this site, if it is one of them."""
    return ("", one.site) if not other.site else (one.site, other.site)


def _one(ensemble_id: str, until: datetime, wide: Set[Pair], pair: Pair) -> LinkMeasure:
    try:
        rtt_ms, bw_kbps = _measured(ensemble_id, until, pair, asked=pair in wide)
    except Refusal as refusal:
        return _unknown(refusal.detail)
    except Exception:
        logger.exception("measuring from %s to %s", *pair)
        return _unknown("it could not be measured")
    finally:
        connections.close_all()
    return {"rtt_ms": rtt_ms, "bw_kbps": bw_kbps, "error": ""}


def _unknown(why: str) -> LinkMeasure:
    return {"rtt_ms": None, "bw_kbps": None, "error": why[:500]}


def _measured(
    ensemble_id: str, until: datetime, pair: Pair, *, asked: bool
) -> tuple[float | None, float | None]:
    source, target = pair
    if source == target:
        return 0.0, None
    left_s = (until - timezone.now()).total_seconds()
    if left_s <= 0:
        raise Unreachable("answer", "no time was left to measure it")
    if not source:
        # Measure the bandwidth first: it opens the connection, so the round trip does not include that.
        bw_kbps = round(measure_peer_bandwidth_kbps(target, left_s / 2), 1) if asked else None
        return round(measure_peer_rtt_ms(target), 3), bw_kbps
    said: Any = invoke_peer(
        build_peer_destination(Peer.objects.get(did=source)),
        EDGE,
        {"EnsembleID": ensemble_id, "DID": target, "BW": 1 if asked else 0},
        timeout_s=min(left_s, NUMBERS.edge_timeout_s),
        rounds=1,
    ).payload
    found = said if isinstance(said, dict) else {}
    rtt_ms, bw_kbps = found.get("RTT"), found.get("BW")
    if rtt_ms is None:
        raise Unreachable("answer", str(found.get("Error", "")) or "it reported no round trip")
    if asked and bw_kbps is None:
        raise Unreachable("answer", "it reported no bandwidth: its release does not measure it")
    return float(rtt_ms), None if bw_kbps is None else float(bw_kbps)
