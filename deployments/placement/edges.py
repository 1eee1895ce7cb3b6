"""Measurements for an ensemble's edges: latency and bandwidth between the sites that bid.

An unmeasured link satisfies no edge, so the two sites of an edge must know each other.
"""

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
from deployments.ensemble.model import Ensemble
from deployments.models import BidRequest
from deployments.placement.choice import (
    PricedBid,
    build_light_speed_limits,
    list_constrained_edges,
    list_valid_bids,
    rank_bidders_by_cost,
    to_priced_bids,
)
from deployments.placement.matching import Links
from deployments.rules.links import LinkMeasure
from deployments.rules.states import Desired
from deployments.versions.selectors import load_scaled_ensemble
from node.logger.rules.context import wrap_with_current_context
from node.models import Node, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.connections import measure_peer_bandwidth_kbps, measure_peer_rtt_ms
from node.peers.services.sending import build_peer_destination, invoke_peer

logger = logging.getLogger(__name__)
EDGE = "/dms/deployment/constraint/edge"
Pair = tuple[str, str]


def measure_round_edges(request: BidRequest) -> None:
    """Measure the connections between a round's bidders that the ensemble's edges may use, and store the results.

    The measurements have a time limit of their own after the bidding window, so late bids do not shorten it.
    """
    if request.deployment is None:
        return
    ensemble = load_scaled_ensemble(request.deployment)
    if not list_constrained_edges(ensemble):
        return
    until = timezone.now() + timedelta(seconds=NUMBERS.edge_window_s)
    priced = to_priced_bids(list_valid_bids(request, timezone.now()))
    by_node = rank_bidders_by_cost(ensemble, priced)
    for row in request.deployment.allocations.exclude(desired=Desired.RETIRE).select_related("node"):
        by_node.setdefault(row.ensemble_node, []).append(row.node)
        priced.append(PricedBid(row.ensemble_node, row.node))
    links = measure_links(ensemble, by_node, request.ensemble_id, until, build_light_speed_limits(priced))
    if links:
        BidRequest.objects.filter(pk=request.pk).update(links=links)


def measure_links(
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
    nodes, bandwidth_pairs = select_candidate_pairs(ensemble, by_node, light)
    pairs = sorted(_list_site_pairs(nodes))
    if not pairs:
        return []
    measure = wrap_with_current_context(
        functools.partial(_try_measure_pair, ensemble_id, until, bandwidth_pairs)
    )
    with ThreadPoolExecutor(min(len(pairs), NUMBERS.bid_requests_at_once), "edges") as pool:
        measured = dict(zip(pairs, pool.map(measure, pairs), strict=True))
    links = []
    for (source, target), (source_node, target_node) in nodes.items():
        site_pair = _get_site_pair(source_node, target_node)
        link: LinkMeasure = {
            "source": source,
            "target": target,
            "by": source_node.site,
            **measured[site_pair],
        }
        if site_pair not in bandwidth_pairs:
            link.pop("bw_kbps", None)
        links.append(link)
    return links


def select_candidate_pairs(
    ensemble: Ensemble, by_node: Mapping[str, Sequence[Node]], light: Links
) -> tuple[dict[Pair, tuple[Node, Node]], set[Pair]]:
    """Return the pairs of nodes that an edge may connect, and the pairs of sites whose bandwidth matters.

    For each ensemble node, the same number of sites is considered: as many as can be measured in time. Pairs that the
    speed of light rules out do not count.
    """
    sites = {name: _group_by_site(nodes) for name, nodes in by_node.items()}
    selected: tuple[dict[Pair, tuple[Node, Node]], set[Pair]] = ({}, set())
    for rank in range(max(map(len, sites.values()), default=0)):
        nodes, bandwidth_pairs = _pair_nodes_at_rank(ensemble, sites, rank, light)
        extended = (selected[0] | nodes, selected[1] | bandwidth_pairs)
        link_count = sum(source != target for source, target in _list_site_pairs(extended[0]))
        if selected[0] and (link_count > NUMBERS.edge_ways_max or len(extended[1]) > NUMBERS.edge_widths_max):
            break
        selected = extended
    return selected


def _group_by_site(nodes: Sequence[Node]) -> list[list[Node]]:
    nodes_by_site: dict[str, list[Node]] = {}
    for node in nodes:
        nodes_by_site.setdefault(node.site, []).append(node)
    return list(nodes_by_site.values())


def _pair_nodes_at_rank(
    ensemble: Ensemble, sites: Mapping[str, Sequence[Sequence[Node]]], rank: int, light: Links
) -> tuple[dict[Pair, tuple[Node, Node]], set[Pair]]:
    """Return the same for the sites at position `rank`: their nodes paired with those of the sites up to `rank`."""
    nodes: dict[Pair, tuple[Node, Node]] = {}
    bandwidth_pairs: set[Pair] = set()
    for edge in list_constrained_edges(ensemble):
        sources, targets = sites.get(edge.source, ()), sites.get(edge.target, ())
        for source_node, target_node in chain(
            product(chain(*sources[rank : rank + 1]), chain(*targets[: rank + 1])),
            product(chain(*sources[:rank]), chain(*targets[rank : rank + 1])),
        ):
            pair = (str(source_node.pk), str(target_node.pk))
            if source_node.pk != target_node.pk and light.is_rtt_possible(*pair, edge.rtt_ms):
                nodes[pair] = (source_node, target_node)
                if edge.bw_kbps:
                    bandwidth_pairs.add(_get_site_pair(source_node, target_node))
    return nodes, bandwidth_pairs


def _list_site_pairs(nodes: Mapping[Pair, tuple[Node, Node]]) -> set[Pair]:
    return {_get_site_pair(source_node, target_node) for source_node, target_node in nodes.values()}


def _get_site_pair(source_node: Node, target_node: Node) -> Pair:
    """Return the sites of the two ends, first the one that measures: this site, if it is one of them."""
    return ("", source_node.site) if not target_node.site else (source_node.site, target_node.site)


def _try_measure_pair(
    ensemble_id: str, until: datetime, bandwidth_pairs: Set[Pair], pair: Pair
) -> LinkMeasure:
    try:
        rtt_ms, bw_kbps = _measure_pair(ensemble_id, until, pair, with_bandwidth=pair in bandwidth_pairs)
    except Refusal as refusal:
        return _build_failed_measure(refusal.detail)
    except Exception:
        logger.exception("measuring from %s to %s", *pair)
        return _build_failed_measure("it could not be measured")
    finally:
        connections.close_all()
    return {"rtt_ms": rtt_ms, "bw_kbps": bw_kbps, "error": ""}


def _build_failed_measure(reason: str) -> LinkMeasure:
    return {"rtt_ms": None, "bw_kbps": None, "error": reason[:500]}


def _measure_pair(
    ensemble_id: str, until: datetime, pair: Pair, *, with_bandwidth: bool
) -> tuple[float | None, float | None]:
    source, target = pair
    if source == target:
        return 0.0, None
    left_s = (until - timezone.now()).total_seconds()
    if left_s <= 0:
        raise Unreachable("answer", "no time was left to measure it")
    if not source:
        # Measure the bandwidth first: it opens the connection, so the round trip does not include that.
        bw_kbps = round(measure_peer_bandwidth_kbps(target, left_s / 2), 1) if with_bandwidth else None
        return round(measure_peer_rtt_ms(target), 3), bw_kbps
    payload: Any = invoke_peer(
        build_peer_destination(Peer.objects.get(did=source)),
        EDGE,
        {"EnsembleID": ensemble_id, "DID": target, "BW": 1 if with_bandwidth else 0},
        timeout_s=min(left_s, NUMBERS.edge_timeout_s),
        rounds=1,
    ).payload
    response = payload if isinstance(payload, dict) else {}
    rtt_ms, bw_kbps = response.get("RTT"), response.get("BW")
    if rtt_ms is None:
        raise Unreachable("answer", str(response.get("Error", "")) or "it reported no round trip")
    if with_bandwidth and bw_kbps is None:
        raise Unreachable("answer", "it reported no bandwidth: its release does not measure it")
    return float(rtt_ms), None if bw_kbps is None else float(bw_kbps)
