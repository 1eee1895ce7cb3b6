"""New instances get room of their own where the node has it, and else that of their deployment's outdated ones."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import combinations
from random import Random
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.machines.rules.resources import (
    Gpu,
    Resources,
    add_resources,
    subtract_resources,
    sum_resource_amounts,
)
from node.machines.rules.succession import Claimant, LedgerHolder, Predecessors
from node.machines.services import ledger
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import LedgerGrant, LedgerItem
from node.models import Node, Reservation, Volume
from node.selectors import read_row_resources
from tests.support.examples import count_examples
from tests.support.node.hardware import GIB, FixedProbe, make_node, make_usage

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def node() -> Node:
    return make_node()


def item(key: str, amount: int | Resources, **more: Any) -> LedgerItem:
    """Return a demand for so many hundredths of the node's two cores. `a2` replaces `a`."""
    resources = amount if isinstance(amount, Resources) else Resources(amount)
    return LedgerItem(key, resources, **{"replaces": frozenset(key[0])} | more)


def commit(
    node: Node, *items: LedgerItem, outdated: Sequence[str] = "", **more: Any
) -> dict[str, LedgerGrant]:
    return ledger.commit(
        node,
        deployment_id=more.pop("deployment", "shop"),
        owner=node.identity,
        expires_at=timezone.now() + timedelta(seconds=300),
        predecessors=Predecessors(outdated=frozenset(outdated), **more),
        items=items,
    )


def run(node: Node, **amounts: int | Resources) -> None:
    for key in commit(node, *(item(key, amount) for key, amount in amounts.items())):
        ledger.allocate_reservation(key)


def waits(granted: dict[str, LedgerGrant]) -> dict[str, str]:
    return {key: "".join(sorted(one.lenders)) for key, one in granted.items()}


def free(node: Node) -> int:
    return ledger.ledger(node).free.cpu_centicores


def test_new_instances_run_beside_their_predecessors_while_capacity_allows(node: Node) -> None:
    run(node, a=60, b=60)
    assert waits(commit(node, item("a2", 60), item("b2", 60), outdated="ab")) == {"a2": "", "b2": "b"}
    assert free(node) == 20
    ledger.allocate_reservation("a2")
    with pytest.raises(Refusal, match="b still holds its capacity"):
        ledger.allocate_reservation("b2")
    ledger.release_reservations(["b"])
    ledger.allocate_reservation("b2")


def test_instance_that_cannot_overlap_its_predecessor_reserves_only_its_growth(node: Node) -> None:
    run(node, a=50)
    assert waits(commit(node, item("a2", 70, beside=False), outdated="a")) == {"a2": "a"}
    assert free(node) == 130


def test_growth_gets_free_capacity_before_overlapping_instances_do(node: Node) -> None:
    run(node, a=50, b=50)
    assert waits(commit(node, item("a2", 50), item("b2", 150), outdated="ab")) == {"a2": "a", "b2": "b"}


def test_instance_grows_into_capacity_that_another_frees_without_involving_a_third(node: Node) -> None:
    run(node, a=50, b=100, c=50)
    granted = commit(node, item("a2", 100), item("b2", 50), item("c2", 50), outdated="abc")
    assert waits(granted) == {"a2": "ab", "b2": "ab", "c2": "c"}
    ledger.release_reservations(["b"])
    assert free(node) == 0


def test_dropped_instance_lends_its_capacity_only_when_needed(node: Node) -> None:
    run(node, a=100)
    assert waits(commit(node, item("x", 100), outdated="a")) == {"x": ""}
    assert waits(commit(node, item("y", 100), outdated="a")) == {"y": "a"}
    with pytest.raises(Refusal, match="cpu"):
        commit(node, item("z", 1), outdated="a")


def test_a_successor_keeps_the_gpu_of_its_predecessor(node: Node) -> None:
    whole = Resources(10, gpus=(Gpu(),))
    run(node, a=whole)
    granted = commit(node, item("a2", whole, beside=False), outdated="a")["a2"]
    assert granted.resources == read_row_resources(Reservation.objects.get(allocation_id="a"))


def test_successor_waits_if_the_ledger_fits_both_but_the_hardware_does_not(
    node: Node, probe: FixedProbe
) -> None:
    amount = Resources(10, 3 * GIB)
    run(node, a=amount)
    probe.now = make_usage(ram_used_bytes=15 * GIB)
    assert waits(commit(node, item("a2", amount), outdated="a")) == {"a2": "a"}


def test_volume_data_of_an_outdated_instance_is_not_lent(node: Node) -> None:
    disk = Resources(disk_bytes=50 * GIB)
    run(node, a=disk)
    Volume.objects.create(node=node, name="data", used_bytes=GIB, charges={"a": GIB})
    with pytest.raises(Refusal, match="50 GiB needed, 49 GiB available"):
        commit(node, item("a2", disk), outdated="a")


def test_reservations_of_another_deployment_never_count_as_outdated(node: Node) -> None:
    run(node, a=200)
    with pytest.raises(Refusal, match="cpu"):
        commit(node, item("a2", 10), outdated="a", deployment="other")


def test_ended_lender_that_restarts_needs_its_own_capacity(node: Node) -> None:
    run(node, a=100)
    commit(node, item("a2", 100, beside=False), outdated="a")
    ledger.release_reservations(["a"])
    run(node, a=100)
    assert free(node) == 0
    ledger.allocate_reservation("a2")


def test_reservation_with_cleared_expiry_survives_a_repeated_commit(node: Node) -> None:
    commit(node, item("a", 100))
    ledger.clear_reservation_expiry(["a"])
    commit(node, item("a", 100))
    later = timezone.now() + timedelta(days=30)
    assert ledger.delete_expired_reservations(later) == 0
    ledger.allocate_reservation("a", now=later)


def lenders_of(line: Reservation, lines: Sequence[Reservation]) -> list[Reservation]:
    return [one for one in lines if one.pk in line.lenders or one.deployment_id in line.predecessors]


def may_run_at_once(lines: Sequence[Reservation]) -> Iterator[Resources]:
    for size in range(1, len(lines) + 1):
        for chosen in combinations(lines, size):
            if not any(lenders_of(line, chosen) for line in chosen):
                yield sum_resource_amounts([read_row_resources(line) for line in chosen])


def act(node: Node, random: Random, turn: int) -> None:
    """End or start a line, or commit new ones. A commit succeeds exactly if a bid for it would."""
    lines = list(Reservation.objects.order_by("pk"))
    if lines and (len(lines) > 5 or random.random() < 0.4):
        line = random.choice(lines)
        if random.random() < 0.5 or lenders_of(line, lines):
            ledger.release_reservations([line.allocation_id])
        else:
            ledger.allocate_reservation(line.allocation_id)
        return
    own = [line for line in lines if line.deployment_id == "shop"]
    # The engine retires one that waits, before it asks for bids, if that one is outdated or its lenders are not.
    outdated = {line.allocation_id for line in own if not lenders_of(line, own) and random.random() < 0.7}
    outdated |= {one.allocation_id for line in own for one in lenders_of(line, own)}
    items = []
    for number in range(random.randint(1, 3)):
        gpus = random.choice([(), (), (), (Gpu(),), (Gpu(vram_bytes=random.randint(1, 14) * GIB),)])
        amount = Resources(
            random.randint(1, 90), random.randint(1, 4) * GIB, random.randint(1, 20) * GIB, gpus
        )
        replaces = frozenset(random.sample(sorted(outdated), min(len(outdated), random.randint(0, 1))))
        follows = frozenset(
            random.sample(sorted(outdated - replaces), min(len(outdated - replaces), turn % 2))
        )
        items.append(
            item(f"{turn}.{number}", amount, replaces=replaces, follows=follows, beside=random.random() < 0.7)
        )
    key, ids = ("shop", frozenset[str]()) if random.random() < 0.85 else (f"next{turn}", frozenset({"shop"}))
    claimant = Claimant(LedgerHolder(node.identity.pk, key), Predecessors(ids, outdated=frozenset(outdated)))
    if not own and any(line.predecessors for line in lines):
        return
    if CapacityChecker(node, claimant=claimant).list_shortages([one.resources for one in items]):
        with pytest.raises(Refusal):
            commit(node, *items, outdated=sorted(outdated), deployment=key, ids=ids)
    else:
        commit(node, *items, outdated=sorted(outdated), deployment=key, ids=ids)


@pytest.mark.parametrize("seed", range(max(3, count_examples(20) // 4)))
def test_ledger_reserves_exactly_the_peak_concurrent_demand(node: Node, seed: int) -> None:
    random, lent = Random(seed), False
    for turn in range(100):
        act(node, random, turn)
        view, lines = ledger.ledger(node), list(Reservation.objects.all())
        promised, sums = add_resources(view.allocated, view.committed), list(may_run_at_once(lines))
        assert add_resources(promised, view.free) == view.onboarded
        for together in sums:
            subtract_resources(promised, together)  # raises if anything is missing
        assert promised.cpu_centicores == max((one.cpu_centicores for one in sums), default=0)
        lent |= any(line.lenders for line in lines)
    assert lent
