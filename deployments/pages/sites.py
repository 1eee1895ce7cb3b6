"""The data for the page of one deployment: bids, parts on other sites, and the graph of the ensemble."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from django.core.paginator import Page, Paginator
from django.db.models import Count, F

from deployments.datasets.selectors import DatasetLocality
from deployments.graph.rules import (
    Drawing,
    GraphEdge,
    Vertex,
    VertexAllocation,
    draw_ensemble_graph,
    label_allocation_state,
    pick_worst_state,
)
from deployments.graph.selectors import build_ensemble_graph, get_edge_vertices
from deployments.models import Allocation, Bid, BidRequest, Deployment, Job, Part
from deployments.placement.choice import compare_bids, resolve_site_weights, to_priced_bids
from deployments.placement.matching import TERMS
from deployments.remote.selectors import group_part_instances_by_node
from deployments.versions.selectors import load_version_ensemble
from node.graph.rules import Edge
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.models import Node, Peer
from node.pages.rules.formats import format_core_number, format_gib
from node.peers.selectors.names import SiteNames
from node.profile.rules.comparator import CriterionResult

BIDS_SHOWN = 25


@dataclass(frozen=True, slots=True)
class BidLine:
    """One bid or refusal, with the site that sent it. `peer` is None for a node of this site.

    `over` is true if its bidding round has been decided.
    """

    bid: Bid
    site: str
    peer: Peer | None
    over: bool = False
    # The comparison of the ensemble node with this bid, part by part; empty for a refusal.
    compared: tuple[CriterionResult, ...] = ()

    @property
    def verdict(self) -> str:
        """The verdict on the bid. An open offer becomes `not taken` when its bidding round has been decided."""
        return "not taken" if self.over and self.bid.verdict == Bid.Verdict.OFFERED else self.bid.verdict


@dataclass(frozen=True, slots=True)
class UnresponsiveSite:
    """A site that did not answer the bid request, and why."""

    did: str
    name: str
    peer: Peer | None
    why: str


@dataclass(frozen=True, slots=True)
class BidRoundPage:
    """One bidding round with its bids. `rounds` lists the numbers of all rounds, the newest first."""

    request: BidRequest | None
    newest: BidRequest | None
    rounds: tuple[int, ...] = ()
    lines: tuple[BidLine, ...] = ()
    silent: tuple[UnresponsiveSite, ...] = ()
    weights: str = ""
    # These count all bids of the round, not only those on the page.
    counts: Mapping[str, int] = field(default_factory=dict)
    won: tuple[Bid, ...] = ()
    verdict: str = ""
    page: Page[Bid] | None = None

    @property
    def total(self) -> int:
        """The number of bids and refusals."""
        return sum(self.counts.values())

    @property
    def round(self) -> int:
        """The number of the bidding round on the page."""
        return self.request.round if self.request else 0


@dataclass(frozen=True, slots=True)
class PartLine:
    """The part of the deployment that another site runs."""

    part: Part
    site: str
    peer: Peer | None
    nodes: str

    @property
    def lost(self) -> bool:
        """Whether the site has shut down, or has been silent for so long that its part counts as lost."""
        return bool(self.part.lost_at or self.part.left_at) and self.part.state not in (
            Part.State.REVERTING,
            Part.State.ENDED,
        )


@dataclass(frozen=True, slots=True)
class JobOrigin:
    """The site that orchestrates a job, and the job's record at this site, its provider."""

    did: str
    name: str
    peer: Peer | None
    job: Job | None


@dataclass(frozen=True, slots=True)
class CommittedResources:
    """The resources that this site has committed to one allocation of a job."""

    name: str
    amount: str


@dataclass(frozen=True, slots=True)
class EnsembleDiagram:
    """The nodes and edges of an ensemble, drawn once for wide windows and once for narrow ones."""

    vertices: tuple[Vertex, ...]
    edges: tuple[GraphEdge, ...]
    wide: Drawing
    narrow: Drawing


def load_bid_round_page(
    deployment: Deployment, names: SiteNames, query: Mapping[str, str] | None = None
) -> BidRoundPage:
    """Return one page of bids. For a job, these are the bids that this site sent to the orchestrator.

    `query` may contain `round`, the number of the bidding round (default: the newest), `verdict`, to filter the bids,
    and `bids`, the number of the page.
    """
    query = query or {}
    chosen, verdict = query.get("round", ""), query.get("verdict", "")
    if deployment.site:
        rows = BidRequest.objects.filter(site=deployment.site, ensemble_id=deployment.pk)
    else:
        rows = BidRequest.objects.filter(deployment=deployment)
    requests = list(rows.defer("request").order_by("-round", "-pk"))
    if not requests:
        return BidRoundPage(None, None)
    request = next((row for row in requests if str(row.round) == chosen), requests[0])
    bids = request.bids.select_related("node").defer("node__hardware", "node__executors")
    counts = dict(request.bids.order_by().values_list("verdict").annotate(count=Count("pk")))
    verdict = verdict if verdict in counts else ""
    shown = bids.filter(verdict=verdict) if verdict else bids
    page = Paginator(
        shown.order_by("ensemble_node", F("cost").asc(nulls_last=True), "pk"), BIDS_SHOWN
    ).get_page(query.get("bids"))
    weights = resolve_site_weights(_get_ensemble_body(deployment).get("weights") or {})
    compared = _compare_bids(deployment, page.object_list, weights)
    return BidRoundPage(
        request=request,
        newest=requests[0],
        rounds=tuple(dict.fromkeys(row.round for row in requests)),
        lines=tuple(
            BidLine(
                bid,
                names.name(bid.node.site),
                names.find_peer(bid.node.site),
                request.decided,
                compared.get(bid.pk, ()),
            )
            for bid in page.object_list
        ),
        silent=tuple(
            UnresponsiveSite(did, names.name(did), names.find_peer(did), str(reason))
            for did, reason in request.unanswered.items()
        ),
        weights=" · ".join(f"{name} {weights[name]:g}" for name in TERMS),
        counts={name: counts[name] for name in Bid.Verdict.values if name in counts},
        won=tuple(bids.filter(verdict=Bid.Verdict.WON)),
        verdict=verdict,
        page=page,
    )


def _compare_bids(
    deployment: Deployment, bids: Iterable[Bid], weights: Mapping[str, float]
) -> dict[int, tuple[CriterionResult, ...]]:
    """Compare what each ensemble node needs with its bids. What a part counted is known from the decision."""
    body = _get_ensemble_body(deployment)
    offers = [bid for bid in bids if bid.cost is not None and bid.ensemble_node in body["nodes"]]
    if deployment.site or not offers:
        return {}
    needed = {}
    for name in {bid.ensemble_node for bid in offers}:
        parts = [body["allocations"][item]["resources"] for item in body["nodes"][name]["allocations"]]
        needed[name] = sum_resource_amounts([Resources.parse(part) for part in parts])
    results = compare_bids(
        to_priced_bids(offers),
        needed,
        weights,
        DatasetLocality(load_version_ensemble(deployment.version_id), deployment.owner),
    )
    return {
        bid.pk: tuple(
            line if line.counted is None else replace(line, counted=bid.terms.get(line.part, 0.0))
            for line in result.lines
        )
        for bid, result in zip(offers, results, strict=True)
    }


def list_part_lines(deployment: Deployment, names: SiteNames) -> list[PartLine]:
    """Return the parts of the deployment on other sites, the newest first."""
    parts = [] if deployment.site else list(deployment.parts.order_by("-epoch", "site"))
    nodes = group_part_instances_by_node(parts)
    return [
        PartLine(part, names.name(part.site), names.find_peer(part.site), ", ".join(nodes[part.pk]))
        for part in parts
    ]


def find_job_origin(deployment: Deployment, names: SiteNames) -> JobOrigin | None:
    """Return the orchestrator and record of a job, or None for a deployment that this site orchestrates."""
    if not deployment.site:
        return None
    job = Job.objects.filter(pk=deployment.pk).first()
    return JobOrigin(deployment.site, names.name(deployment.site), names.find_peer(deployment.site), job)


def list_committed_resources(
    deployment: Deployment, allocations: Iterable[Allocation]
) -> list[CommittedResources]:
    """Return the resources that this site has committed to each allocation of a job."""
    if not deployment.site:
        return []
    committed = []
    for row in allocations:
        resources = row.resources
        parts = [
            f"{format_core_number(resources.cpu_centicores)} cores",
            f"{format_gib(resources.ram_bytes)} GiB",
            f"{format_gib(resources.disk_bytes)} GiB disk",
        ]
        parts += [f"{len(resources.gpus)} GPUs"] if resources.gpus else []
        committed.append(CommittedResources(str(row), ", ".join(parts)))
    return committed


def build_ensemble_diagram(
    deployment: Deployment,
    allocations: Sequence[Allocation],
    parts: Iterable[PartLine],
    bids: BidRoundPage,
    names: SiteNames,
) -> EnsembleDiagram | None:
    """Return the ensemble as a graph that shows where each node runs now, or None if it has no nodes."""
    body = _get_ensemble_body(deployment)
    nodes: Mapping[str, Any] = body.get("nodes") or {}
    if not nodes:
        return None
    lost = {line.part.site for line in parts if line.lost}
    rows: dict[str, list[Allocation]] = {}
    for row in allocations:
        rows.setdefault(row.ensemble_node, []).append(row)
    placed = {bid.ensemble_node: bid.node for bid in bids.won}
    placed |= {name: node_allocations[0].node for name, node_allocations in rows.items()}
    sites = {node.site: names.find_peer(node.site) for node in placed.values() if node.site}
    round_trips = {did: peer.rtt_ms if peer else None for did, peer in sites.items()}
    graph = build_ensemble_graph(deployment, placed, rows, round_trips)
    vertices = tuple(_build_vertex(name, rows.get(name, ()), placed.get(name), lost, names) for name in nodes)
    edges = tuple(
        _build_edge(number, edge, graph.resolve_edge(*get_edge_vertices(deployment, edge)))
        for number, edge in enumerate(body.get("edges") or (), start=1)
    )
    return EnsembleDiagram(
        vertices,
        edges,
        draw_ensemble_graph(vertices, edges, columns=5, box_width=212),
        draw_ensemble_graph(vertices, edges, columns=2, box_width=168),
    )


def _get_ensemble_body(deployment: Deployment) -> Mapping[str, Any]:
    body: Mapping[str, Any] = (deployment.ensemble or {}).get("V1") or {}
    return body


def _build_vertex(
    name: str, rows: Sequence[Allocation], node: Node | None, lost: set[str], names: SiteNames
) -> Vertex:
    gone = node is not None and node.site in lost
    parts = tuple(VertexAllocation(row.name, label_allocation_state(row, gone=gone)) for row in rows)
    state = pick_worst_state([part.state for part in parts])
    if node is None:
        return Vertex(name, "", state, parts)
    site = names.name(node.site)
    return Vertex(name, f"{node} of {site}" if site and site != str(node) else str(node), state, parts)


def _build_edge(number: int, limits: Mapping[str, Any], measured: Edge) -> GraphEdge:
    needed = limits.get("rtt", 0), limits.get("bw", 0)
    return GraphEdge(
        number, limits["S"], limits["T"], *needed, measured.rtt_ms, measured.error, measured.bw_kbps
    )
