"""Fair turns: who has used less than its entitlement goes first, and everybody reads why."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.lab import WEIGHTS, Lab
from capabilities.models import Identity, Organisation, Team
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, QueueGroup, UsageHour
from deployments.queue.rules import (
    HALF_LIFE_S,
    CapacityForecast,
    FairShareGroup,
    FairShareRequest,
    HeldResources,
    QueuedDemand,
    compute_entitlement_use,
    decay_usage,
    describe_entitlement_use,
    order_by_fair_share,
    schedule_queue,
)
from deployments.queue.services.fairness import (
    accumulate_group_usage,
    compute_current_shares,
    compute_queue_order,
    set_queue_weight,
    sum_site_capacity,
)
from deployments.queue.services.queue import compute_queue_positions, compute_queue_ranks
from deployments.rules.demand import Demand, FreeCapacity
from deployments.rules.hours import truncate_to_hour
from node.machines.rules.ledger import UNKNOWN_HEADROOM, build_ledger_view
from node.machines.rules.resources import Resources
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.examples import count_examples

pytestmark = pytest.mark.ci


def asking(*groups: str, part: float = 0.1) -> list[FairShareRequest]:
    return [FairShareRequest(f"{group}{number}", group, group, part) for number, group in enumerate(groups)]


def test_one_group_keeps_the_order_of_arrival() -> None:
    assert order_by_fair_share(asking("a", "a", "a"), {"a": FairShareGroup("a", 99.0)}) == ["a0", "a1", "a2"]
    assert order_by_fair_share([], {}) == []


def test_groups_with_equal_use_take_turns() -> None:
    assert order_by_fair_share(asking("a", "a", "a", "b", "b"), {}) == ["a0", "b3", "a1", "b4", "a2"]


def test_people_of_a_team_take_turns() -> None:
    queue = [
        FairShareRequest(f"{person}{number}", "lab", person, 0.1) for number, person in enumerate("aaab")
    ]
    assert order_by_fair_share(queue, {}) == ["a0", "b3", "a1", "a2"]
    assert order_by_fair_share(queue, {}, {"lab": {"a": 0.15}}) == ["b3", "a0", "a1", "a2"]


def test_group_with_less_weighted_usage_goes_first() -> None:
    groups = {"a": FairShareGroup("a", 3.0), "b": FairShareGroup("b", 1.0)}
    assert order_by_fair_share(asking("a", "b", "b"), groups) == ["b1", "b2", "a0"]
    groups = {"a": FairShareGroup("a", 3.0, weight=4.0), "b": FairShareGroup("b", 1.0)}
    assert order_by_fair_share(asking("b", "a", "a"), groups) == ["a1", "a2", "b0"]


@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.floats(0, 1)), max_size=30),
    st.lists(st.floats(0, 50), min_size=3, max_size=3),
)
@settings(max_examples=count_examples(100), deadline=None)
def test_every_entry_appears_once_and_order_within_a_group_is_kept(queue: Any, used: list[float]) -> None:
    asked = [FairShareRequest(str(number), group, group, part) for number, (group, part) in enumerate(queue)]
    order = order_by_fair_share(
        asked, {group: FairShareGroup(group, hours) for group, hours in zip("abc", used, strict=True)}
    )
    assert sorted(order) == sorted(one.key for one in asked)
    for group in "abc":
        own = [one.key for one in asked if one.group == group]
        assert [key for key in order if key in own] == own


def test_usage_halves_each_week_and_the_dominant_resource_decides_the_share() -> None:
    assert decay_usage(8.0, 2 * HALF_LIFE_S) == 2.0
    whole = HeldResources(cpu=1_600, ram=64, gpus=2)
    assert HeldResources(cpu=100, ram=8, gpus=1).compute_dominant_share(whole) == 0.5
    assert HeldResources(cpu=800).compute_dominant_share(HeldResources()) == 0.0


@pytest.mark.parametrize(
    ("used", "text"),
    [
        (3.0, "lab has used 3 times its entitlement"),
        (1.26, "lab has used 1.3 times its entitlement"),
        (1.01, "lab has used its entitlement"),
        (0.4, "lab has used 40 % of its entitlement"),
        (0.0, "lab has used nothing in the last weeks"),
    ],
)
def test_entitlement_use_is_described_for_each_queue_position(used: float, text: str) -> None:
    assert describe_entitlement_use(FairShareGroup("lab"), used) == text


def test_entitlement_is_proportional_to_the_weights() -> None:
    found = compute_entitlement_use(
        {"a": FairShareGroup("a", 3.0), "b": FairShareGroup("b", 1.0, weight=3.0)}
    )
    assert found == {"a": 3.0, "b": pytest.approx(1 / 3)}


def test_multi_node_queue_starts_each_entry_on_the_first_node_to_be_free() -> None:
    def outlook(free: int) -> CapacityForecast:
        return CapacityForecast(
            FreeCapacity(
                build_ledger_view(Resources(8, 8, 8), [], [Resources(8 - free, 1, 1)]), UNKNOWN_HEADROOM
            )
        )

    queue = [
        QueuedDemand("large", Demand((Resources(6, 1, 1),))),
        QueuedDemand("small", Demand((Resources(2, 1, 1),))),
        QueuedDemand("barred", Demand((Resources(1, 1, 1),)), barred=frozenset({0, 1})),
    ]
    found = schedule_queue([outlook(2), outlook(6)], queue)
    assert {key: (number, turn.lacks) for key, (number, turn) in found.items()} == {
        "large": (1, ()),
        "small": (0, ()),
    }


def test_simulated_busy_lab_keeps_utilization_high_and_starves_no_team() -> None:
    lab = Lab(1, 43_200.0)
    found = lab.run()
    assert found.busy > 0.85
    assert all(lab.total[team] > 0 for team in range(len(WEIGHTS)))
    assert found.longest_wait_s < 43_200


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch, db: None) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def waits(node: Node, owner: Identity, **asked: Any) -> Deployment:
    deployment = factories.submit_ensemble(node, owner, sized(2), queue=True, **asked)
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


def sized(cores: float) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    return factories.make_ensemble({"one": factories.make_allocation("service", resources=resources)})


def used(node: Node, owner: Identity, hours: int, team: Team | None = None, ago_h: int = 2) -> None:
    """Let a group have held both cores for some hours."""
    last = truncate_to_hour(timezone.now()) - timedelta(hours=ago_h)
    UsageHour.objects.bulk_create(
        UsageHour(
            hour=last - timedelta(hours=number),
            deployment_key=f"{owner}{team}",
            deployment_name="old",
            node=node,
            owner=owner,
            team=team,
            cpu_held_ms=2 * 3_600_000,
        )
        for number in range(hours)
    )


def test_the_queue_follows_use_and_weights(node: Node) -> None:
    alice, bob = factories.make_owner("alice"), factories.make_owner("bob")
    team = Team.objects.create(organisation=Organisation.objects.create(name="lab"), name="vision")
    used(node, alice, 30)
    used(node, bob, 10, team=team)
    accumulate_group_usage(timezone.now())
    assert waits(node, factories.make_owner("carol")).status == "Provisioning"
    first, second, third = waits(node, alice), waits(node, bob, team=team), waits(node, alice)
    assert compute_queue_ranks([first, second, third]) == {
        second.pk: (1, 3),
        first.pk: (2, 3),
        third.pk: (3, 3),
    }
    told = compute_queue_positions([first, second, third])
    assert told[first.pk].why.startswith("alice has used 2.")
    assert "lab/vision has used 7" in told[second.pk].why
    set_queue_weight(alice, 10)
    assert compute_queue_ranks([first, second, third])[first.pk] == (1, 3)


def test_not_yet_queued_deployment_is_ordered_by_arrival_time(node: Node) -> None:
    alice = factories.make_owner("alice")
    waits(node, alice)
    first, between, last = (
        waits(node, alice),
        factories.submit_ensemble(node, alice, sized(2)),
        waits(node, alice),
    )
    assert compute_queue_order(node.pk).keys == (first.pk, last.pk)
    assert compute_queue_order(node.pk, between).keys == (first.pk, between.pk, last.pk)


def test_identical_deployments_each_count_towards_the_current_share(node: Node) -> None:
    alice = factories.make_owner("alice")
    for _ in range(2):
        deployment_advance(factories.submit_ensemble(node, alice, sized(1)).pk)
    assert compute_current_shares(sum_site_capacity()) == {(None, alice.pk): {alice.pk: pytest.approx(1.0)}}


def test_usage_hours_are_counted_once_and_decay(node: Node) -> None:
    alice = factories.make_owner("alice")
    used(node, alice, 10)
    now = timezone.now()
    accumulate_group_usage(now)
    accumulate_group_usage(now)
    row = QueueGroup.objects.get()
    assert row.cpu_held_ms == pytest.approx(10 * 2 * 3_600_000, rel=0.05)
    used(node, alice, 1, ago_h=-1)
    accumulate_group_usage(now + timedelta(days=7))
    row.refresh_from_db()
    assert row.cpu_held_ms == pytest.approx(5.5 * 2 * 3_600_000, rel=0.05)
