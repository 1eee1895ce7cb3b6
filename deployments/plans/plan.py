"""The bids for an ensemble that is not submitted: its placement now, and every reason against it. Stores nothing.

`deployments.plans.preview` says what the engine would do with them.
"""

import functools
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, cast

from django.db import connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.refusal import Reason, Refusal
from deployments.allowances.rights import list_restriction_warnings, resolve_container_rights
from deployments.backups.recovery import list_recovery_warnings
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import (
    BidResponse,
    BidTerms,
    parse_bid_response,
    refuse_unusable_gpus,
)
from deployments.bids.services import bidding
from deployments.bids.services.bid_terms import Bidder, resolve_public_hosts
from deployments.bids.services.bidding import compute_alternatives, offers
from deployments.bids.services.constraints import build_deployment_bid_request
from deployments.bids.services.predecessors import build_outdated_field, build_predecessor_fields
from deployments.bids.services.rounds import (
    BID_LATE,
    BID_OFFLINE,
    OWN_MACHINES,
    REQUEST,
    describe_unanswered_sites,
    list_local_nodes,
    select_sites_for_bids,
    wait_for_responses,
)
from deployments.consent.selectors import (
    is_confined_to_site,
    list_unaccepted_sites,
    resolve_allowed_sites,
)
from deployments.costs.rules.tariff import find_storage_price
from deployments.costs.services.budgets import require_budget
from deployments.costs.services.coverage import ContractProviders, require_usable_contracts
from deployments.datasets.selectors import DatasetLocality, pin_dataset_versions
from deployments.ensemble.model import AllocationType, Ensemble, NodeSpec
from deployments.ensemble.problems import Problem
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.formats import answers
from deployments.models import Deployment
from deployments.networks.selectors import list_home_router_warnings
from deployments.placement.choice import (
    PricedBid,
    build_light_speed_limits,
    build_placement_problem,
    compare_bids,
    explain_conflict,
    list_constrained_edges,
    parse_bid_price,
    rank_bidders_by_cost,
    replace_keys_with_names,
    resolve_site_weights,
    solve_within_time_limit,
    to_remote_offer,
)
from deployments.placement.edges import measure_links
from deployments.placement.matching import BidExplanation, CostedOffer, explain_bids
from deployments.plans.plan_documents import PlannedNeed, PlannedPlace, PlanTotals
from deployments.queue.services import queue
from deployments.quotas.services import list_quota_violations
from deployments.remote.rules import resolve_offline_limit_s
from deployments.rules.consent import AllowedSites, Machines, Stranger, build_own_only_reason
from deployments.rules.container_rights import is_affected_by_restrictions
from deployments.rules.links import LinkMeasure
from deployments.rules.machines import add_overall_reasons, can_share_network, list_split_network_warnings
from deployments.rules.names import derive_deployment_name
from deployments.rules.reasons import ReasonLine, build_reason_line, fill_reason_fields, sort_reasons
from deployments.secrets.services import add_registry_logins
from deployments.services.succession import list_same_name_deployments
from deployments.statements.groups import format_group_names
from deployments.submission.submitted_file import SubmittedFile, apply_runtime_quota, parse_submitted_file
from deployments.volumes.services import adopt_existing_volumes
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import sum_resource_amounts
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead, ledger
from node.models import Node, Peer
from node.pages.rules.formats import format_count, format_time_span
from node.peers.selectors.machines import map_peer_signing_keys
from node.peers.selectors.names import SiteNames
from node.peers.services.remote_nodes import choose_remote_node_name
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.profile.rules.comparator import NodeComparison
from node.profile.rules.money import HourlyTotal, Money

# The ensemble id in bid requests for plans. No ensemble has it, so nothing can be committed with the answers.
PLAN_ENSEMBLE_ID = "plan0000"
# Returns the answer of a site to a bid request, or raises Refusal.
BidRequestSender = Callable[[Peer, Mapping[str, object]], Any]


def send_bid_request(peer: Peer, request: Mapping[str, object]) -> Any:
    """Send a bid request to a site, and return its answer."""
    return invoke_peer(
        build_peer_destination(peer), REQUEST, dict(request), timeout_s=NUMBERS.bid_window_s, rounds=2
    ).payload


def collect_preview_bids(
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    ahead: QueueAhead,
    own_site: bool = False,
    own_only: str = "",
    send: BidRequestSender = send_bid_request,
    are_sufficient: Callable[[Sequence[PricedBid]], bool] = lambda bids: False,
) -> tuple[list[PricedBid], list[ReasonLine]]:
    """Return the bids of all nodes and sites for a plan, and the reasons of those that refuse.

    With `own_site`, no other site is asked. Nor is one with `own_only`, which then is a reason.
    Once the bids `are_sufficient`, slow and offline sites are left out, as in a real round.
    """
    priced: list[PricedBid] = []
    reasons: list[ReasonLine] = []
    now = timezone.now()
    nodes = list_local_nodes()
    hosts = resolve_public_hosts(nodes, nodes[0]) if nodes else {}
    for number, node in enumerate(nodes):
        measured = usage if number == 0 else None
        ahead_on_node = ahead if number == 0 else ahead.get_for_node(node)
        fitting = CapacityChecker(node, measured, ahead=ahead_on_node, claimant=requested.claimant)
        bidder = Bidder(
            node,
            PLAN_ENSEMBLE_ID,
            0,
            now,
            fitting.compute_spare_capacity(own=not owner.is_guest),
            hosts[node.pk],
            resolve_container_rights(node, owner),
        )
        reasons_by_node = offers(node, requested, measured, owner=owner, fitting=fitting)
        node_alternatives = compute_alternatives(
            node, requested, measured, reasons_by_node, owner=owner, ahead=ahead_on_node
        )
        for requested_node in requested.nodes:
            refused = reasons_by_node[requested_node.name]
            reasons += refused
            if not refused or requested_node.name in node_alternatives.names:
                priced.append(
                    PricedBid(
                        requested_node.name,
                        node,
                        bidder.build_terms(requested_node, refused, node_alternatives.gpu_nodes),
                    )
                )
    if own_site:
        return priced, reasons
    target_sites, silent = select_sites_for_bids(requested, owner)
    if own_only:
        return priced, reasons + ([build_own_only_reason(own_only)] if target_sites or silent else [])
    if not (peers := list(Peer.objects.filter(did__in=target_sites))):
        return priced, reasons + describe_unanswered_sites(silent)
    pool = ThreadPoolExecutor(min(len(peers), NUMBERS.bid_requests_at_once), "plan")
    futures = {
        peer: pool.submit(
            request_preview_bids,
            send,
            requested,
            peer,
            build_predecessor_fields(owner, requested.claimant.predecessors.ids, peer)
            | build_outdated_field(requested.outdated, peer),
        )
        for peer in peers
    }

    def sort_responses() -> tuple[list[PricedBid], list[ReasonLine], dict[str, str]]:
        return _sort_site_responses(
            requested, [future.result() for future in futures.values() if future.done()]
        )

    # Each request has its own time limit.
    offline = wait_for_responses(futures, math.inf, lambda: are_sufficient([*priced, *sort_responses()[0]]))
    silent |= {
        peer.did: BID_OFFLINE if peer in offline else BID_LATE
        for peer, future in futures.items()
        if not future.done()
    }
    site_bids, refusals, problems = sort_responses()
    pool.shutdown(wait=False, cancel_futures=True)
    return priced + site_bids, reasons + refusals + describe_unanswered_sites(silent | problems)


def _sort_site_responses(
    requested: RequestedEnsemble, responses: Sequence[tuple[Peer, list[BidResponse], str]]
) -> tuple[list[PricedBid], list[ReasonLine], dict[str, str]]:
    """Return the bids of other sites, the reasons of their refusals, and the problem with each site that has one."""
    priced, reasons, problems = list[PricedBid](), list[ReasonLine](), dict[str, str]()
    providers = ContractProviders(requested.contracts)
    frameworks = {node.name: node.frameworks for node in requested.nodes}
    for peer, bids, reason in responses:
        barred = [_explain_barred_bid(providers, requested, peer, response) for response in bids]
        usable = [
            refuse_unusable_gpus(response, frameworks.get(response.ensemble_node, ()))
            for response, bar_reason in zip(bids, barred, strict=True)
            if not bar_reason
        ]
        reasons += _collect_site_bids(peer, usable, priced)
        if problem := max([reason, *barred]):
            problems[peer.did] = problem
    return priced, reasons, problems


def request_preview_bids(
    send: BidRequestSender, requested: RequestedEnsemble, peer: Peer, predecessors: Mapping[str, object]
) -> tuple[Peer, list[BidResponse], str]:
    """Ask a site for bids that bind nobody, in a thread. Return the site with its answers, or with why it has none."""
    # A site finds the instances of a deployment by its id.
    key = requested.claimant.holder.deployment_id or PLAN_ENSEMBLE_ID
    document: dict[str, Any] = requested.document(key, 0) | {"Plan": True, **predecessors}
    keys = map_peer_signing_keys(peer)
    items = [item for item in document["Request"] if item["V1"].get("Peer", "") in {"", *keys}]
    try:
        response = send(peer, document | {"Request": items})
        bid_documents = response.get("Bids") if isinstance(response, dict) else None
        return (
            peer,
            [parse_bid_response(item, ensemble_id=key, nonce=0, keys=keys) for item in bid_documents or ()],
            "",
        )
    except Refusal as refusal:
        return peer, [], refusal.detail
    finally:
        connections.close_all()


def _explain_barred_bid(
    providers: ContractProviders, requested: RequestedEnsemble, peer: Peer, response: BidResponse
) -> str:
    pinned = any(node.peer for node in requested.nodes if node.name == response.ensemble_node)
    if not pinned and any(node.restores for node in requested.nodes if node.name == response.ensemble_node):
        return OWN_MACHINES
    return (
        ""
        if response.reasons
        else providers.explain_barred_bid(peer.did, response.terms.contract, pinned=pinned)
    )


def _collect_site_bids(peer: Peer, answers: list[BidResponse], priced: list[PricedBid]) -> list[ReasonLine]:
    reasons = []
    # Each unsaved row has a key of its own, so all bids of a machine must share one to count as one machine.
    nodes: dict[str, Node] = {}
    for answer in answers:
        if answer.peer not in nodes:
            nodes[answer.peer] = Node.known.filter(peer_id=answer.peer).first() or Node(
                site=peer.did,
                peer_id=answer.peer,
                name=choose_remote_node_name(peer, answer.peer),
                location=dict(answer.location),
            )
        node = nodes[answer.peer]
        if not answer.reasons:
            priced.append(PricedBid(answer.ensemble_node, node, answer.terms))
        subject = {"subject": answer.ensemble_node}
        reported_reasons = answer.reasons or answer.terms.beside
        reasons += [
            fill_reason_fields({**subject, **reported, "peer": node.name}) for reported in reported_reasons
        ]
    return reasons


def partition_allowed_bids(
    allowed: AllowedSites, priced: Sequence[PricedBid]
) -> tuple[list[PricedBid], list[ReasonLine]]:
    """Return the bids that count, and why each of the others does not."""
    names = SiteNames()
    barred = [bid for bid in priced if not allowed.allows(bid.node.site)]
    lines = [allowed.explain_rejection(to_remote_offer(bid), names.name(bid.node.site)) for bid in barred]
    return [bid for bid in priced if allowed.allows(bid.node.site)], lines


def list_sites_needing_consent(
    ensemble: Ensemble,
    names: Sequence[str],
    priced: Sequence[PricedBid],
    placed_nodes: Mapping[str, Node],
    allowed: AllowedSites,
) -> list[Stranger]:
    """Return the sites that a person has to accept for these ensemble nodes to fit; none if that would not help."""
    counted = {bid.ensemble_node for bid in priced if allowed.allows(bid.node.site)}
    needed = [bid for bid in priced if allowed.allows(bid.node.site) or bid.ensemble_node not in counted]
    # First try to leave on accepted machines what has a bid there.
    for bids in (needed, priced):
        won, against = choose_winning_bids(ensemble, names, bids, placed_nodes)
        if against is None:
            return list_unaccepted_sites(map(to_remote_offer, won.values()), allowed)
    return []


def choose_winning_bids(
    ensemble: Ensemble, names: Sequence[str], priced: Sequence[PricedBid], placed_nodes: Mapping[str, Node]
) -> tuple[dict[str, PricedBid], list[ReasonLine] | None]:
    """Return the best bid for each of these ensemble nodes, beside the `placed_nodes` ones that have their places.

    If the bids do not suffice, also return the conflicts between them.
    """
    priced = [*priced, *(PricedBid(*item) for item in placed_nodes.items())]
    problem = build_placement_problem(
        ensemble, names, priced, _measure_plan_links(ensemble, priced), placed_nodes=placed_nodes
    )
    placement, disputes = explain_conflict(
        problem, solve_within_time_limit(problem), [item.terms.beside for item in priced]
    )
    chosen = (bid for bid in priced if placement.providers.get(bid.ensemble_node) == str(bid.node.pk))
    won = {bid.ensemble_node: bid for bid in chosen if bid.ensemble_node in names}
    return won, None if placement.is_complete else disputes


def _can_place_all_nodes(ensemble: Ensemble, allowed: AllowedSites, bids: Sequence[PricedBid]) -> bool:
    """Return whether the allowed bids suffice for a placement; False if edges would have to be measured."""
    usable = [bid for bid in bids if allowed.allows(bid.node.site)]
    return (
        not list_constrained_edges(ensemble)
        and solve_within_time_limit(
            build_placement_problem(ensemble, list(ensemble.nodes), usable)
        ).is_complete
    )


def _measure_plan_links(ensemble: Ensemble, priced: Sequence[PricedBid]) -> Sequence[LinkMeasure]:
    until = timezone.now() + timedelta(seconds=NUMBERS.bid_window_s)
    return measure_links(
        ensemble,
        rank_bidders_by_cost(ensemble, priced),
        PLAN_ENSEMBLE_ID,
        until,
        build_light_speed_limits(priced),
    )


@dataclass(frozen=True, slots=True)
class TrialRound:
    """A bidding round for a deployment that has no row. `lines` say why the `missing` ensemble nodes got no node."""

    deployment: Deployment
    ensemble: Ensemble
    providers: Mapping[str, Node]
    missing: tuple[str, ...]
    lines: list[ReasonLine]
    forbidden: str  # why its submission would be refused
    standbys: Mapping[str, Sequence[PricedBid]]
    bids: Sequence[PricedBid] = ()  # also those of sites that the owner has not accepted


@dataclass(frozen=True, slots=True)
class PlacementPlan:
    """The plan for an ensemble. `would_queue`: it does not fit now, but may fit later.

    `consent` has the sites that would have a place once the owner accepts them. The plan counts on that, unless the
    deployment would rather wait in the queue.
    """

    trial: TrialRound
    placeable: bool
    would_queue: bool
    ahead: int
    totals: PlanTotals
    placements: list[PlannedPlace] = field(default_factory=list)
    reasons: list[ReasonLine] = field(default_factory=list)
    allocations: list[PlannedNeed] = field(default_factory=list)
    price: HourlyTotal = HourlyTotal()
    warnings: list[Problem] = field(default_factory=list)
    consent: list[Stranger] = field(default_factory=list)


def _list_payment_problems(
    owner: Identity, team: Team | None, ensemble: Ensemble, machines: Machines
) -> tuple[Reason, ...]:
    team_id, now = team.pk if team else None, timezone.now()
    try:
        require_usable_contracts(ensemble.contracts, now)
        require_budget(
            owner, team_id, now, is_free=lambda: is_confined_to_site(owner, machines, team_id, ensemble)
        )
    except Refusal as refusal:
        return refusal.reasons
    return ()


def plan_placement(
    *,
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, object] | SubmittedFile,
    usage: UsageDocument | None = None,
    own_site: bool = False,
    name: str = "",
    replace_same: bool = False,
    queue_wanted: bool = False,
    machines: Machines = Machines.ANY,
    team: Team | None = None,
    send: BidRequestSender = send_bid_request,
) -> PlacementPlan:
    """Return the plan for an ensemble.

    Raise Refusal only if the ensemble is invalid. `own_site`: see `collect_preview_bids`.

    The plan uses the same code and the same ledger as bids, so a deployment with this `name` gets the same result.
    `replace_same`: it would replace the owner's deployments of that name, whose room then counts as its own.
    """
    submitted_file = ensemble if isinstance(ensemble, SubmittedFile) else parse_submitted_file(ensemble)
    config = pin_dataset_versions(owner, submitted_file.parsed.require_ensemble(), submitted_file.name_owners)
    config, _ = apply_runtime_quota(owner, adopt_existing_volumes(owner, config))
    config = apply_replica_counts(config)
    deployment_name, demand = derive_deployment_name(config, name), bidding.compute_demand(config)
    predecessor_ids = (
        list(list_same_name_deployments(owner, deployment_name).values_list("pk", flat=True))
        if replace_same
        else []
    )
    deployment = Deployment(
        id=PLAN_ENSEMBLE_ID,
        owner=owner,
        orchestrator=node,
        name=deployment_name,
        predecessors=predecessor_ids,
        demand=demand.document(),
        queue_wanted=queue_wanted,
    )
    ahead = queue.compute_queue_ahead(node, demand, deployment=deployment)
    requested = build_deployment_bid_request(deployment, config)
    alone = own_site or not Peer.objects.exists()
    allowed = (
        AllowedSites()
        if alone
        else resolve_allowed_sites(
            owner, machines, team.pk if team else None, add_registry_logins(owner, config)
        )
    )
    bids, lines = collect_preview_bids(
        requested,
        usage,
        owner=owner,
        ahead=ahead,
        own_site=alone,
        own_only=allowed.own_only,
        send=send,
        are_sufficient=functools.partial(_can_place_all_nodes, config, allowed),
    )
    priced, barred = partition_allowed_bids(allowed, bids)
    problem = build_placement_problem(config, list(config.nodes), priced, _measure_plan_links(config, priced))
    placement = solve_within_time_limit(problem)
    consent = (
        list_sites_needing_consent(config, list(config.nodes), bids, {}, allowed)
        if barred and not placement.is_complete
        else []
    )
    if consent and not (queue_wanted and queue.can_wait(deployment, config, placement.missing, lines)):
        sites = frozenset(stranger["site"] for stranger in consent).union(allowed.accepted or ())
        allowed_now, allowed = allowed, replace(allowed, accepted=sites)
        priced, barred = partition_allowed_bids(allowed, bids)
        problem = build_placement_problem(
            config, list(config.nodes), priced, _measure_plan_links(config, priced)
        )
        placement = solve_within_time_limit(problem)
        won = (bid for bid in priced if placement.providers.get(bid.ensemble_node) == str(bid.node.pk))
        consent = list_unaccepted_sites(map(to_remote_offer, won), allowed_now)
    nodes = {str(item.node.pk): item.node for item in priced}
    placement, disputes = explain_conflict(problem, placement, [item.terms.beside for item in priced])
    placed = _PlannedPlaces(config, nodes, problem.offers, explain_bids(problem, placement), priced)
    refused = list_quota_violations(
        owner,
        demand,
        succeeds=deployment_name,
        predecessors=predecessor_ids,
        running_time_s=config.max_runtime_s or None,
    )
    refused += _list_payment_problems(owner, team, config, machines)
    missing, lines = placement.missing, barred + disputes + sort_reasons(lines)
    reasons = [build_reason_line(item, peer=node.name) for item in refused]
    would_queue = not (placement.is_complete or refused) and queue.can_wait(
        deployment, config, missing, lines
    )
    if not placement.is_complete:
        # A deployment in the queue is not told to split its ensemble node.
        reasons += lines if queue_wanted and would_queue else add_overall_reasons(config, missing, lines)
    providers = {name: nodes[key] for name, key in placement.providers.items()}
    view = ledger(node, usage).view()
    standbys = _choose_standby_bids(
        config, providers if placement.is_complete else {}, usage, owner, allowed, own_site=alone, send=send
    )
    prices = [placed.get_price(name, key) for name, key in placement.providers.items()]
    prices += [parse_bid_price(bid) for standby_bids in standbys.values() for bid in standby_bids]
    # The bids say which machines have a router: the row of another site's node learns that only from a binding bid.
    won_terms = {bid.node: bid.terms for bid in priced if providers.get(bid.ensemble_node) == bid.node}
    connected = can_share_network([terms.router for terms in won_terms.values()])
    return PlacementPlan(
        trial=TrialRound(
            deployment,
            config,
            providers,
            missing,
            lines,
            "; ".join(reason.message for reason in refused),
            standbys,
            bids,
        ),
        placeable=placement.is_complete and not refused,
        would_queue=would_queue,
        ahead=ahead.total,
        placements=[placed.document(name, key) for name, key in placement.providers.items()],
        reasons=reasons,
        allocations=[
            _build_planned_need(name, item, config)
            for name, spec in config.nodes.items()
            for item in spec.allocations
        ],
        totals={"needed": sum_resource_amounts(demand.parts).view(), **view},
        price=HourlyTotal.from_prices(prices) if placement.is_complete else HourlyTotal(),
        warnings=list_split_network_warnings(
            (key, nodes[key].name, item)
            for name, key in placement.providers.items()
            for item in config.nodes[name].allocations
            if not connected
        )
        + [
            _build_standby_warning(config.nodes[name], len(standby_bids))
            for name, standby_bids in standbys.items()
            if len(standby_bids) < config.nodes[name].redundancy
        ]
        + (_list_home_router_warnings(won_terms) if connected else [])
        + _list_storage_warnings(providers, priced)
        + _list_lost_results_warnings(config, providers)
        + list_recovery_warnings(deployment, config)
        + list_restriction_warnings(_list_restricted_nodes(config, providers, priced), owner),
        consent=consent,
    )


def _list_lost_results_warnings(config: Ensemble, nodes: Iterable[str]) -> list[Problem]:
    """Return a warning for each task that would start without its results after an interruption."""
    warnings = []
    for name in nodes:
        for spec in (config.allocations[item] for item in config.nodes[name].allocations):
            is_job = spec.type == AllocationType.TASK and spec.results
            if not is_job or spec.fresh_results or spec.workload.keep_container:
                continue
            if not spec.keeps_results:
                message = f"{spec.name} starts without its results after an interruption"
                hint = "only a container that is not read-only can be given files"
                warnings.append(Problem("results", 0, 0, message, hint))
    return warnings


def _list_restricted_nodes(
    config: Ensemble, providers: Mapping[str, Node], priced: Iterable[PricedBid]
) -> set[Node]:
    """Return the chosen nodes on which containers would get the tight rights."""
    return {
        bid.node
        for bid in priced
        if providers.get(bid.ensemble_node) == bid.node
        and not bid.terms.default_rights
        and any(
            is_affected_by_restrictions(config.allocations[name])
            for name in config.nodes[bid.ensemble_node].allocations
        )
    }


def _choose_standby_bids(
    config: Ensemble,
    providers: Mapping[str, Node],
    usage: UsageDocument | None,
    owner: Identity,
    allowed: AllowedSites,
    *,
    own_site: bool,
    send: BidRequestSender,
) -> dict[str, list[PricedBid]]:
    """Return the bids that the standbys of each placed ensemble node would take."""
    bids_by_node = {}
    for name, primary in providers.items():
        if wanted := config.nodes[name].redundancy:
            requested = RequestedEnsemble.from_ensemble(config, [name]).for_standby([primary.peer_id])
            alone = own_site or bool(allowed.own_only)
            priced, _ = partition_allowed_bids(
                allowed,
                collect_preview_bids(
                    requested, usage, owner=owner, ahead=NOBODY_AHEAD, own_site=alone, send=send
                )[0],
            )
            bids = {bid.node.peer_id: bid for bid in priced}
            nodes = rank_bidders_by_cost(config, priced).get(name, [])
            nodes.sort(key=lambda node: bool(node.site) and node.site == primary.site)
            bids_by_node[name] = [bids[node.peer_id] for node in nodes[:wanted]]
    return bids_by_node


def _list_home_router_warnings(won_terms: Mapping[Node, BidTerms]) -> list[Problem]:
    sites = {node.site for node in won_terms}
    return list_home_router_warnings(sites, [terms.host for terms in won_terms.values()])


def _list_storage_warnings(providers: Mapping[str, Node], priced: Sequence[PricedBid]) -> list[Problem]:
    won = (bid for bid in priced if bid.node.site and providers.get(bid.ensemble_node) == bid.node)
    nodes_by_warning = {
        str(find_storage_price(bid.terms.rates, bid.node.name) or ""): bid.ensemble_node for bid in won
    }
    return [Problem(f"nodes.{name}", 0, 0, text) for text, name in nodes_by_warning.items() if text]


def _build_standby_warning(spec: NodeSpec, bid_count: int) -> Problem:
    text = (
        f"{format_group_names([spec.name])} would have {bid_count} of {format_count(spec.redundancy, 'standby')}, "
        "as no further machine bids"
    )
    return Problem(f"nodes.{spec.name}.redundancy", 0, 0, text, "it runs all the same, and keeps asking")


class _PlannedPlaces:
    """The plan of each ensemble node: where it would run, at what cost and why."""

    def __init__(
        self,
        config: Ensemble,
        nodes: Mapping[str, Node],
        offers: Iterable[CostedOffer],
        explanations: Iterable[BidExplanation],
        priced: Sequence[PricedBid],
    ) -> None:
        self._priced, self._weights = priced, resolve_site_weights(config.weights)
        self._config, self._nodes = config, nodes
        self._prices = {(bid.ensemble_node, str(bid.node.pk)): parse_bid_price(bid) for bid in priced}
        self._terms = {(bid.ensemble_node, str(bid.node.pk)): bid.terms for bid in priced}
        self._offers = {(offer.ensemble_node, offer.provider): offer for offer in offers}
        self._explanations = {
            (explanation.offer.ensemble_node, explanation.offer.provider): explanation.reason.document()
            for explanation in explanations
        }
        self._node_names = {key: node.name for key, node in nodes.items()}
        self._sites, self._travel = SiteNames(), DatasetLocality(config)

    def get_price(self, name: str, key: str) -> Money | None:
        """Return the price for an hour of the ensemble node `name` on the node with this key."""
        return self._prices[name, key]

    def document(self, name: str, key: str) -> PlannedPlace:
        """Return the placement of the ensemble node `name` on the node with this key."""
        node, spec, offer = self._nodes[key], self._config.nodes[name], self._offers[name, key]
        reason = self._explanations.get((name, key), {})
        price = self._prices[name, key]
        return {
            "subject": name,
            "peer": node.name,
            "peer_id": node.peer_id,
            "site": node.site,
            "site_name": self._sites.name(node.site),
            "cost": offer.cost,
            "terms": dict(offer.terms),
            "price": price.document() if price else {},
            "compared": [compared_part.document() for compared_part in self._comparisons[name, key].lines],
            "why": cast(
                "answers.Reason",
                {part: replace_keys_with_names(str(text), self._node_names) for part, text in reason.items()},
            ),
            "allocations": list(spec.allocations),
            "datasets": self._travel.describe_transfers(name, node.pk, node.name),
            "conditions": _describe_conditions(node, spec, self._terms[name, key]),
            "resources": bidding.sum_node_resources(spec, self._config).view(),
            "ports": {
                "static": [port.public for port in spec.ports if port.public],
                "dynamic": sum(1 for port in spec.ports if not port.public),
            },
        }

    @functools.cached_property
    def _comparisons(self) -> dict[tuple[str, str], NodeComparison]:
        needed = {
            name: bidding.sum_node_resources(spec, self._config) for name, spec in self._config.nodes.items()
        }
        comparisons = compare_bids(self._priced, needed, self._weights, self._travel)
        return {
            (bid.ensemble_node, str(bid.node.pk)): row
            for bid, row in zip(self._priced, comparisons, strict=True)
        }


def _describe_conditions(node: Node, spec: NodeSpec, terms: BidTerms) -> list[str]:
    conditions = []
    if node.site and not spec.redeploys:
        limit = format_time_span(resolve_offline_limit_s(terms.offline_limit_s))
        conditions.append(f"{node.name} keeps it running for up to {limit} while your site is offline")
    if node.site and terms.interruptible:
        conditions.append(f"{node.name} is interruptible: guests leave a GPU when its owner uses it")
    return conditions


def _build_planned_need(name: str, allocation_name: str, config: Ensemble) -> PlannedNeed:
    spec = config.allocations[allocation_name]
    return {
        "subject": f"{name}.{allocation_name}",
        "executor": spec.executor,
        "type": spec.type,
        "needed": bidding.to_ledger_resources(spec.resources).view(),
    }
