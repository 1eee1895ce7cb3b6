"""Placement: every constraint is kept, the least cost is found, order does not matter, and each bid hears why."""

import itertools
import random
from collections import Counter
from dataclasses import replace
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import EdgeSpec
from deployments.placement.choice import explain_conflict
from deployments.placement.matching import (
    TERMS,
    WEIGHTS,
    CostedOffer,
    Link,
    Links,
    NodeDemand,
    Placement,
    PlacementProblem,
    Traits,
    compute_cost_terms,
    explain_bids,
    list_conflicting_constraints,
    resolve_weights,
    solve_placement,
)
from deployments.placement.matching.model import LIGHT_KM_MS, compute_distance_km

BERLIN, TOKYO, SYDNEY = (52.52, 13.41), (35.68, 139.69), (-33.87, 151.21)


def keeps_all(problem: PlacementProblem, providers: dict[str, str]) -> bool:
    """Say by the plain meaning of the words whether a placement keeps every constraint."""
    offered = {(offer.ensemble_node, offer.provider) for offer in problem.offers}
    if any(item not in offered for item in providers.items()):
        return False
    if problem.spread and len(set(providers.values())) < len(providers):
        return False
    for who, held in problem.capacity.items():
        for unit, free in held.items():
            if sum(w.demand.get(unit, 0) for w in problem.nodes if providers[w.name] == who) > free:
                return False
    for edge in problem.edges:
        one, other = providers[edge.source], providers[edge.target]
        if one != other:
            link = problem.links.between(one, other)
            if edge.rtt_ms and link.rtt_ms is not None and link.rtt_ms > edge.rtt_ms:
                return False
            if edge.bw_kbps and link.bw_kbps is not None and link.bw_kbps < edge.bw_kbps:
                return False
    return True


def brute_force(problem: PlacementProblem) -> float | None:
    """Return the least cost by looking at every placement there is; None when none keeps everything."""
    names = [want.name for want in problem.nodes]
    lists = [[offer for offer in problem.offers if offer.ensemble_node == name] for name in names]
    costs = [
        sum(offer.cost for offer in chosen)
        for chosen in itertools.product(*lists)
        if keeps_all(problem, {offer.ensemble_node: offer.provider for offer in chosen})
    ]
    return min(costs, default=None)


def least(problem: PlacementProblem) -> float | None:
    """As `brute_force`, for edges and capacities of cpu alone: a branch ends at the first node that does not go."""
    names = [want.name for want in problem.nodes]
    demand = {want.name: want.demand["cpu"] for want in problem.nodes}
    bids = {name: [o for o in problem.offers if o.ensemble_node == name] for name in names}
    costs: list[float] = []

    def goes(placed: dict[str, str], name: str, who: str) -> bool:
        if problem.spread and who in placed.values():
            return False
        taken = sum(demand[node] for node, there in placed.items() if there == who)
        return taken + demand[name] <= problem.capacity[who]["cpu"] and all(
            placed[edge.source] == who
            or (problem.links.between(placed[edge.source], who).rtt_ms or 0) <= edge.rtt_ms
            for edge in problem.edges
            if edge.target == name and edge.source in placed
        )

    def deeper(placed: dict[str, str], cost: float) -> None:
        if len(placed) == len(names):
            costs.append(cost)
            return
        name = names[len(placed)]
        for bid in bids[name]:
            if goes(placed, name, bid.provider):
                deeper(placed | {name: bid.provider}, cost + bid.cost)

    deeper({}, 0.0)
    return min(costs, default=None)


@st.composite
def problems(draw: st.DrawFn, nodes: int = 4, bidders: int = 5) -> PlacementProblem:
    names = [f"n{index}" for index in range(draw(st.integers(1, nodes)))]
    who = [f"p{index}" for index in range(draw(st.integers(1, bidders)))]
    wants = [
        NodeDemand(name, {"cpu": draw(st.integers(0, 4)), "ram": draw(st.integers(0, 4))}) for name in names
    ]
    offers = [
        CostedOffer(name, peer, draw(st.integers(0, 20)) / 4)
        for name in names
        for peer in who
        if draw(st.integers(0, 3))
    ]
    pairs = st.tuples(st.sampled_from(names), st.sampled_from(names))
    edges = [
        EdgeSpec(one, other, draw(st.sampled_from([0, 5, 20])), draw(st.sampled_from([0, 100])))
        for one, other in draw(st.lists(pairs, max_size=4))
        if one != other
    ]
    measured = {
        (one, other): Link(draw(st.sampled_from([None, 1, 10, 50])), draw(st.sampled_from([None, 50, 500])))
        for one, other in itertools.combinations(who, 2)
        if draw(st.booleans())
    }
    capacity = {
        peer: {"cpu": draw(st.integers(0, 9)), "ram": draw(st.integers(0, 9))}
        for peer in who
        if draw(st.booleans())
    }
    return PlacementProblem(wants, offers, edges, Links(measured), capacity, draw(st.booleans()))


@given(problems())
def test_solver_finds_the_same_minimum_cost_as_brute_force(problem: PlacementProblem) -> None:
    best, found = brute_force(problem), solve_placement(problem)
    assert found.optimal
    if best is None:
        assert not found.is_complete
        offered = {offer.ensemble_node for offer in problem.offers}
        assert found.conflict == all(want.name in offered for want in problem.nodes)
    else:
        assert found.is_complete
        assert keeps_all(problem, dict(found.providers))
        assert found.cost == pytest.approx(best)


@settings(max_examples=4, deadline=None)
@given(st.integers(0, 10_000), st.booleans())
def test_six_nodes_with_eight_bids_each_are_solved_optimally(number: int, spread: bool) -> None:
    chance = random.Random(number)
    names, who = [f"n{i}" for i in range(6)], [f"p{i}" for i in range(8)]
    measured = {pair: Link(chance.choice([1, 10, 60])) for pair in itertools.combinations(who, 2)}
    problem = PlacementProblem(
        [NodeDemand(name, {"cpu": chance.randint(1, 3)}) for name in names],
        [CostedOffer(name, peer, round(chance.random(), 3)) for name in names for peer in who],
        [EdgeSpec(one, other, 20) for one, other in itertools.pairwise(names)],
        Links(measured),
        {peer: {"cpu": chance.randint(2, 7)} for peer in who},
        spread,
    )
    best, found = least(problem), solve_placement(problem)
    assert found.optimal
    assert found.is_complete == (best is not None)
    if best is not None:
        assert found.cost == pytest.approx(best)
        assert keeps_all(problem, dict(found.providers))


@given(problems(), st.randoms(use_true_random=False))
def test_the_order_of_bids_does_not_matter(problem: PlacementProblem, chance: random.Random) -> None:
    mixed = list(problem.offers)
    chance.shuffle(mixed)
    assert solve_placement(replace(problem, offers=mixed)) == solve_placement(problem)


@given(problems(), st.integers(0, 60))
def test_solution_is_valid_for_any_step_limit(problem: PlacementProblem, steps: int) -> None:
    best, found = brute_force(problem), solve_placement(problem, exact_steps=steps, seed=steps)
    if found.is_complete:
        assert keeps_all(problem, dict(found.providers))
        assert best is not None
        assert found.cost >= best - 1e-6
        assert not found.optimal or found.cost == pytest.approx(best)
    elif found.conflict:
        assert best is None


@given(problems())
def test_every_bid_gets_a_reason_and_one_wins_per_node(problem: PlacementProblem) -> None:
    found = solve_placement(problem)
    told = explain_bids(problem, found)
    if not found.is_complete:
        assert told == []
        return
    assert [reason.offer for reason in told] == list(problem.offers)
    assert sorted(reason.offer.ensemble_node for reason in told if reason.won) == sorted(found.providers)
    for reason in told:
        swapped = dict(found.providers) | {reason.offer.ensemble_node: reason.offer.provider}
        blocked = reason.reason.check in ("spread", "capacity", "edge")
        assert blocked == (not reason.won and not keeps_all(problem, swapped))
        if reason.reason.check == "cost":
            assert reason.offer.cost >= next(
                offer.cost
                for offer in problem.offers
                if (offer.ensemble_node, offer.provider)
                == (reason.offer.ensemble_node, found.providers[reason.offer.ensemble_node])
            )


@given(problems())
def test_conflicting_bids_get_the_blocking_constraint_as_reason(problem: PlacementProblem) -> None:
    if not solve_placement(problem).conflict:
        return
    told = list_conflicting_constraints(problem)
    assert told
    for reason in told:
        if reason.check == "spread":
            assert brute_force(replace(problem, spread=False)) is not None
        elif reason.check == "capacity":
            assert brute_force(replace(problem, capacity={})) is not None
        elif reason.check == "edge":
            assert reason.needed


def test_ensemble_node_without_offers_is_reported_as_missing() -> None:
    found = solve_placement(PlacementProblem([NodeDemand("a"), NodeDemand("b")], [CostedOffer("a", "p")]))
    assert (found.missing, dict(found.providers), found.is_complete) == (("b",), {"a": "p"}, False)
    assert solve_placement(PlacementProblem([], [])) == Placement(
        steps=solve_placement(PlacementProblem([], [])).steps
    )


def test_provider_may_win_several_nodes_unless_they_must_spread() -> None:
    offers = [
        CostedOffer("a", "p", 1),
        CostedOffer("b", "p", 1),
        CostedOffer("a", "q", 2),
        CostedOffer("b", "q", 2),
    ]
    wants = [NodeDemand("a", {"cpu": 2}), NodeDemand("b", {"cpu": 2})]
    together = PlacementProblem(wants, offers)
    assert dict(solve_placement(together).providers) == {"a": "p", "b": "p"}
    assert solve_placement(replace(together, spread=True)).cost == 3
    tight = replace(together, capacity={"p": {"cpu": 3}})
    assert solve_placement(tight).cost == 3
    lost = next(
        reason
        for reason in explain_bids(tight, solve_placement(tight))
        if not reason.won and reason.offer.provider == "p"
    )
    assert (lost.reason.check, lost.reason.needed, lost.reason.available) == ("capacity", "4 cpu", "3 cpu")


def test_combined_capacity_shortage_is_explained_with_amounts() -> None:
    demand = {"cpu_centicores": 150, "ram_bytes": 1 << 30}
    problem = PlacementProblem(
        [NodeDemand("a", demand), NodeDemand("b", demand)],
        [CostedOffer("a", "p", 1), CostedOffer("b", "p", 1)],
        capacity={"p": {"cpu_centicores": 200, "ram_bytes": 4 << 30}},
    )
    assert solve_placement(problem).conflict
    (reason,) = list_conflicting_constraints(problem)
    assert (reason.check, reason.needed, reason.available) == (
        "capacity", "3 cores of CPU, 2 GiB of memory", "2 cores of CPU, 4 GiB of memory, on 1 provider",
    )  # fmt: skip
    # Of what only one of them can have, the other hears in the same words.
    two = replace(problem, offers=[*problem.offers, CostedOffer("b", "q", 2)])
    (lost,) = [reason for reason in explain_bids(two, solve_placement(two)) if not reason.won]
    assert (lost.reason.needed, lost.reason.available) == ("3 cores", "2 cores")


def test_speed_of_light_rules_out_an_edge_before_measurement() -> None:
    links = Links(places={"berlin": BERLIN, "tokyo": TOKYO, "sydney": SYDNEY})
    assert links.compute_min_rtt_ms("berlin", "tokyo") == pytest.approx(2 * 8_918 / LIGHT_KM_MS, rel=0.01)
    offers = [CostedOffer("a", "berlin", 1), CostedOffer("b", "tokyo", 0), CostedOffer("b", "berlin", 5)]
    problem = PlacementProblem([NodeDemand("a"), NodeDemand("b")], offers, [EdgeSpec("a", "b", 50)], links)
    found = solve_placement(problem)
    assert dict(found.providers) == {"a": "berlin", "b": "berlin"}
    lost = next(reason for reason in explain_bids(problem, found) if reason.offer.provider == "tokyo")
    assert "light takes 59" in lost.reason.available
    far = replace(problem, edges=[EdgeSpec("a", "b", 80)])
    assert solve_placement(far).unmeasured == (("berlin", "tokyo"),)
    measured = replace(far, links=replace(links, measured={("tokyo", "berlin"): Link(rtt_ms=240)}))
    assert dict(solve_placement(measured).providers) == {"a": "berlin", "b": "berlin"}


@given(
    st.tuples(st.floats(-90, 90), st.floats(-180, 180)), st.tuples(st.floats(-90, 90), st.floats(-180, 180))
)
def test_distance_is_symmetric_and_at_most_half_the_earths_circumference(
    one: tuple[float, float], other: tuple[float, float]
) -> None:
    assert compute_distance_km(one, other) == pytest.approx(compute_distance_km(other, one))
    assert 0 <= compute_distance_km(one, other) <= 20_016
    assert compute_distance_km(one, one) == 0


def test_time_limit_ends_the_search_with_a_valid_solution() -> None:
    names, who = [f"n{i}" for i in range(12)], [f"p{i}" for i in range(40)]
    chance = random.Random(1)
    problem = PlacementProblem(
        [NodeDemand(name, {"cpu": 1}) for name in names],
        # Everybody wants the same providers: which of them gets the best one takes long to prove.
        [
            CostedOffer(name, peer, index + chance.random())
            for name in names
            for index, peer in enumerate(who)
        ],
        spread=True,
    )
    now = itertools.count()
    found = solve_placement(problem, clock=lambda: float(next(now)), until=3)
    assert not found.optimal
    assert found.is_complete
    assert keeps_all(problem, dict(found.providers))


def test_conflict_analysis_that_times_out_blames_no_constraint() -> None:
    offers = [CostedOffer("a", "p"), CostedOffer("b", "p")]
    problem = PlacementProblem([NodeDemand("a"), NodeDemand("b")], offers, spread=True)
    assert [reason.check for reason in list_conflicting_constraints(problem)] == ["spread"]
    assert [
        reason.check for reason in list_conflicting_constraints(problem, clock=lambda: 1.0, until=0.0)
    ] == ["together"]
    _, (told,) = explain_conflict(problem, Placement(missing=("a", "b"), optimal=False), [])
    assert f"within {NUMBERS.match_time_s:g} s" in told["message"]


def test_edge_between_measurable_sites_requires_a_measurement() -> None:
    links = Links({("a", "b"): Link(rtt_ms=5)}, sites={"a": "x", "b": "y", "c": "y"})
    assert [links.satisfies_edge("a", other, 10, 0) for other in "abc"] == [True, True, False]
    assert [links.satisfies_edge("b", other, 10, 100) for other in "abc"] == [False, True, True]


def test_cost_terms_reflect_the_known_traits_of_a_bid() -> None:
    good = Traits(Decimal(1), 1, 0.1, 4, 1, 0.1, 1)
    bad = Traits(Decimal(2), 200, 0.9, 0.5, 0.5, 0.9, 0.1, data_lacking=1)
    cheap, dear = compute_cost_terms(good, Decimal(2)), compute_cost_terms(bad, Decimal(2))
    assert set(cheap) == set(dear) == set(TERMS) == set(WEIGHTS)
    assert all(cheap[name] < dear[name] for name in TERMS)
    assert sum(compute_cost_terms(Traits(), Decimal(0)).values()) < sum(dear.values())
    assert sum(compute_cost_terms(bad, Decimal(2), dict.fromkeys(WEIGHTS, 0.0)).values()) == 0


def test_custom_weights_apply_and_invalid_ones_are_reported() -> None:
    assert resolve_weights({}) == (dict(WEIGHTS), [])
    chosen, faults = resolve_weights({"price": 9, "speed": "0", "luck": 1, "load": "much", "rtt": -1})
    assert (chosen["price"], chosen["speed"], chosen["load"]) == (9.0, 0.0, WEIGHTS["load"])
    assert [fault.path for fault in faults] == ["weights.luck", "weights.load", "weights.rtt"]


@pytest.mark.parametrize(
    ("copies", "shares"), [(2, [1, 1]), (3, [1, 1, 1]), (4, [2, 1, 1]), (30, [10, 10, 10])]
)
def test_nodes_that_should_be_apart_share_providers_evenly(copies: int, shares: list[int]) -> None:
    names = [f"web-{number}" for number in range(copies)]
    offers = [
        CostedOffer(name, who, cost) for name in names for who, cost in (("a", 0.0), ("b", 50.0), ("c", 99.0))
    ]
    placement = solve_placement(PlacementProblem([NodeDemand(name) for name in names], offers, apart=[names]))
    counted = Counter(placement.providers.values())
    assert [counted[who] for who in sorted(counted)] == shares
    assert placement.cost == 50 * counted["b"] + 99 * counted["c"]
