"""A successor is promised the room and the ports of its predecessors while these still hold them."""

from collections.abc import Iterator
from datetime import timedelta
from itertools import combinations
from random import Random
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.machines.rules.hardware import GpuUse
from node.machines.rules.resources import (
    Gpu,
    Resources,
    add_resources,
    subtract_resources,
    sum_resource_amounts,
)
from node.machines.rules.succession import WAITING_MAX, Claimant, LedgerHolder, Predecessors
from node.machines.services import ledger
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import LedgerGrant, LedgerItem, QueueAhead
from node.models import Node, PortReservation, Reservation, Volume
from node.selectors import read_row_resources
from tests.support.examples import count_examples
from tests.support.node.hardware import CARD, GIB, FixedProbe, make_node, make_usage

pytestmark = [pytest.mark.ci, pytest.mark.django_db]

ALL = Resources(200, 8 * GIB, 50 * GIB, (Gpu(),))
SMALL = Resources(10, GIB, GIB)


@pytest.fixture
def node() -> Node:
    return make_node()


def commit(node: Node, name: str, amount: Resources, after: str = "", **more: Any) -> LedgerGrant:
    """Commit the allocation `name`, which is `DEPLOYMENT` or `DEPLOYMENT.ALLOCATION`, after these deployments."""
    return ledger.commit(
        node,
        deployment_id=name.partition(".")[0],
        owner=more.pop("owner", node.identity),
        expires_at=timezone.now() + timedelta(seconds=more.pop("lasts_s", 300)),
        predecessors=Predecessors(frozenset(after.split()), more.pop("in_use", {})),
        items=[LedgerItem(name, amount, **more)],
    )[name]


def run(node: Node, name: str, amount: Resources, **more: Any) -> LedgerGrant:
    granted = commit(node, name, amount, **more)
    ledger.allocate_reservation(name)
    return granted


def lenders(key: str) -> list[str]:
    """Return the deployments that the lines of this one name, and that still hold room."""
    lines = list(Reservation.objects.exclude(expires_at__lte=timezone.now()))
    named = {one for line in lines if line.deployment_id == key for one in line.predecessors}
    return sorted(named & {line.deployment_id for line in lines})


def holders() -> dict[int, str]:
    return dict(PortReservation.objects.filter(is_waiting=False).values_list("port", "allocation_id"))


def test_successor_reserves_a_full_node_and_blocks_other_commits(node: Node, probe: FixedProbe) -> None:
    old = run(node, "old", ALL, static_ports=(20_000,))
    probe.busy = frozenset({20_000})
    assert commit(node, "new", ALL, "old", static_ports=(20_000,)) == old
    assert commit(node, "new", ALL, "old", static_ports=(20_000,)) == old
    assert holders() == {20_000: "old"}
    ledger.release_reservations(["old"])
    probe.busy = frozenset()
    assert holders() == {20_000: "new"}
    with pytest.raises(Refusal) as caught:
        commit(node, "other", SMALL, static_ports=(20_000,))
    assert [reason.check for reason in caught.value.reasons] == ["cpu", "ram", "disk", "ports"]


def test_ledger_counts_the_larger_of_predecessor_and_successor_per_resource(node: Node) -> None:
    run(node, "old", Resources(150, 2 * GIB, GIB, (Gpu(vram_bytes=12 * GIB),)))
    commit(node, "new", Resources(100, 7 * GIB, GIB, (Gpu(vram_bytes=16 * GIB),)), "old")
    view = ledger.ledger(node)
    figures = [
        (part.cpu_centicores, part.ram_bytes // GIB, part.gpus[0].vram_bytes // GIB)
        for part in (view.allocated, view.committed, view.free)
    ]
    assert figures == [(150, 2, 12), (0, 5, 4), (50, 1, 4)]


def test_successor_cannot_start_before_the_predecessor_releases_capacity(node: Node) -> None:
    run(node, "old.a", SMALL)
    run(node, "old.b", SMALL)
    commit(node, "new", ALL, "old absent")
    ledger.release_reservations(["old.a"])
    assert lenders("new") == ["old"]
    with pytest.raises(Refusal, match="old still holds its capacity"):
        ledger.allocate_reservation("new")
    ledger.release_reservations(["old.b"])
    assert lenders("new") == []
    ledger.allocate_reservation("new")


@pytest.mark.parametrize("expires", [False, True])
def test_predecessor_keeps_its_capacity_and_ports_if_the_successor_ends_first(
    node: Node, expires: bool
) -> None:
    run(node, "old", SMALL, static_ports=(20_000,))
    before = ledger.ledger(node)
    commit(node, "new", ALL, "old", static_ports=(20_000, 20_001))
    if expires:
        ledger.delete_expired_reservations(timezone.now() + timedelta(hours=1))
    else:
        ledger.release_reservations(["new"])
    assert ledger.ledger(node) == before
    assert holders() == {20_000: "old"}


def test_successor_inherits_the_dynamic_port_of_its_predecessor(node: Node) -> None:
    drawn = {"dynamic_ports": 1, "port_names": ("web",)}
    first = commit(node, "squatter", SMALL, **drawn).ports
    ports = run(node, "old", SMALL, **drawn).ports
    ledger.release_reservations(["squatter"])
    assert commit(node, "new", SMALL, "old", **drawn).ports == ports != first


def test_second_successor_waits_for_the_first_on_the_same_capacity(node: Node) -> None:
    run(node, "old", ALL, static_ports=(20_000,))
    commit(node, "first", ALL, "old", static_ports=(20_000,))
    commit(node, "second", ALL, "old", static_ports=(20_000,))
    ledger.release_reservations(["old"])
    assert (holders(), lenders("second")) == ({20_000: "first"}, ["first"])
    ledger.release_reservations(["first"])
    ledger.allocate_reservation("second")
    assert holders() == {20_000: "second"}


def test_number_of_waiting_successors_is_limited(node: Node) -> None:
    run(node, "old", ALL)
    for number in range(WAITING_MAX):
        commit(node, f"new{number}", ALL, "old")
    with pytest.raises(Refusal, match="cpu"):
        commit(node, "more", ALL, "old")


def test_successor_never_waits_for_a_deployment_it_does_not_replace(node: Node) -> None:
    run(node, "old", SMALL)
    commit(node, "first", SMALL, "old")
    commit(node, "second", SMALL, "first")
    assert lenders("second") == []
    assert ledger.ledger(node).free.cpu_centicores == 180


def test_capacity_of_another_owner_is_not_lent(node: Node) -> None:
    run(node, "old", ALL)
    stranger = Identity.objects.create(did="did:key:zstranger", kind=Identity.Kind.PEER)
    with pytest.raises(Refusal, match="cpu"):
        commit(node, "new", SMALL, "old", owner=stranger)


def test_predecessor_may_restart_an_allocation_until_it_has_ended(node: Node) -> None:
    run(node, "old.a", SMALL)
    run(node, "old.b", SMALL, static_ports=(20_000,))
    commit(node, "new", ALL, "old", static_ports=(20_000,))
    ledger.release_reservations(["old.b"])
    run(node, "old.b", SMALL, static_ports=(20_000,))
    assert holders() == {20_000: "old.b"}
    ledger.release_reservations(["old.a", "old.b"])
    with pytest.raises(Refusal, match="cpu"):
        commit(node, "old.a", SMALL)


def test_a_predecessor_that_starts_again_after_its_end_runs_beside_its_successor(node: Node) -> None:
    run(node, "old", SMALL)
    commit(node, "new", SMALL, "old")
    ledger.release_reservations(["old"])
    run(node, "old", SMALL)
    assert ledger.ledger(node).free.cpu_centicores == 180
    ledger.allocate_reservation("new")


def test_hardware_check_credits_only_the_real_usage_of_the_predecessor(node: Node, probe: FixedProbe) -> None:
    amount = Resources(10, 6 * GIB, GIB, (Gpu(vram_bytes=16 * GIB),))
    card = run(node, "old", amount).resources.gpus
    probe.now = make_usage(ram_used_bytes=15 * GIB, gpus=(GpuUse(CARD, vram_used_bytes=38 * GIB),))
    with pytest.raises(Refusal) as caught:
        commit(node, "new", amount, "old", in_use={"old": Resources(ram_bytes=GIB)})
    assert [reason.check for reason in caught.value.reasons] == ["machine.ram", "gpus"]
    commit(node, "new", amount, "old", in_use={"old": Resources(ram_bytes=5 * GIB, gpus=card)})


def test_volume_data_of_the_predecessor_is_not_lent(node: Node) -> None:
    run(node, "old", ALL)
    Volume.objects.create(node=node, name="data", used_bytes=GIB, charges={"old": GIB})
    with pytest.raises(Refusal, match="50 GiB needed, 49 GiB available"):
        commit(node, "new", ALL, "old")


def test_capacity_held_for_the_queue_excludes_that_of_a_predecessor(node: Node) -> None:
    half = Resources(100, 4 * GIB, GIB)
    run(node, "old", half)
    claimant = Claimant(LedgerHolder(node.identity.pk, "new"), Predecessors(frozenset({"old"})))
    fitting = CapacityChecker(
        node, ahead=QueueAhead(1, Resources(200, 8 * GIB), whom="a large one"), claimant=claimant
    )
    assert not fitting.list_shortages([half])
    assert "kept for a large one" in fitting.list_shortages([add_resources(half, SMALL)])[0].message


def may_run_at_once(node: Node) -> Iterator[list[Reservation]]:
    """Yield the lines of each set of deployments in which the ledger makes none wait for another."""
    lines = list(Reservation.objects.all())
    waits = {key: set(lenders(key)) for key in {one.deployment_id for one in lines}}
    for size in range(1, len(waits) + 1):
        for keys in combinations(waits, size):
            if not any(waits[key] & set(keys) for key in keys):
                yield [line for line in lines if line.deployment_id in keys]


def act(node: Node, random: Random) -> None:
    """Commit, start or release one allocation. A commit succeeds exactly if a bid for it would."""
    key = random.choice("abcde")
    name = f"{key}.{random.randint(1, 2)}"
    if Reservation.objects.filter(allocation_id=name).exists():
        if random.random() < 0.6:
            ledger.release_reservations([name])
        elif not lenders(key):
            ledger.allocate_reservation(name)
        else:
            with pytest.raises(Refusal, match="still holds"):
                ledger.allocate_reservation(name)
        return
    gpus = random.choice([(), (), (Gpu(),), (Gpu(vram_bytes=random.randint(1, 14) * GIB),)])
    amount = Resources(random.randint(1, 120), random.randint(1, 5) * GIB, random.randint(1, 30) * GIB, gpus)
    ports = tuple(random.sample(range(20_000, 20_003), random.randint(0, 2)))
    after = random.sample("abcde", random.randint(0, 4))
    claimant = Claimant(LedgerHolder(node.identity.pk, key), Predecessors(frozenset(after)))
    if CapacityChecker(node, claimant=claimant).list_shortages([amount], ports):
        with pytest.raises(Refusal):
            commit(node, name, amount, " ".join(after), static_ports=ports)
    else:
        commit(node, name, amount, " ".join(after), static_ports=ports)


@pytest.mark.parametrize("seed", range(max(3, count_examples(20) // 4)))
def test_concurrent_reservations_always_fit_and_no_port_has_two_holders(node: Node, seed: int) -> None:
    random, shared = Random(seed), False
    for _ in range(120):
        act(node, random)
        view = ledger.ledger(node)
        promised = add_resources(view.allocated, view.committed)
        assert add_resources(promised, view.free) == view.onboarded
        rows = list(PortReservation.objects.all())
        most = 0
        for lines in may_run_at_once(node):
            together = sum_resource_amounts([read_row_resources(line) for line in lines])
            subtract_resources(promised, together)  # raises if anything is missing
            most = max(most, together.cpu_centicores)
            names = {line.allocation_id for line in lines}
            ports = [row.port for row in rows if row.allocation_id in names]
            assert len(ports) == len(set(ports))
        assert promised.cpu_centicores == most
        assert sorted(row.port for row in rows if not row.is_waiting) == sorted({row.port for row in rows})
        running = Reservation.objects.filter(state="allocated").values("allocation_id")
        assert not PortReservation.objects.filter(is_waiting=True, allocation_id__in=running).exists()
        shared |= any(row.is_waiting for row in rows)
    assert shared
