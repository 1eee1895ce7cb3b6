"""Commit, allocate, release, expire on rows: all or nothing, idempotent, and every reason said."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.machines.rules.resources import Gpu, Resources
from node.machines.services import ledger
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import LedgerGrant, LedgerItem
from node.models import Node, Onboarding, PortReservation, Reservation, UsageSample
from node.selectors import compute_cpu_busy_fractions
from tests.support.node.hardware import GIB, FixedProbe, make_node, make_usage

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]

SMALL = Resources(100, GIB, GIB)


@pytest.fixture
def node() -> Node:
    return make_node()


def commit(node: Node, *items: LedgerItem, deployment: str = "d1", **options: Any) -> dict[str, LedgerGrant]:
    expires_at = options.pop("expires_at", timezone.now() + timedelta(minutes=5))
    return ledger.commit(
        node, deployment_id=deployment, owner=node.identity, items=items, expires_at=expires_at, **options
    )


def test_free_equals_onboarded_minus_committed_and_allocated(node: Node) -> None:
    commit(node, LedgerItem("a", SMALL), LedgerItem("b", Resources(50, GIB, GIB)))
    ledger.allocate_reservation("a")
    view = ledger.ledger(node, make_usage(ram_used_bytes=3 * GIB).document())
    assert view.committed.cpu_centicores == 50
    assert view.allocated.cpu_centicores == 100
    assert view.free.cpu_centicores == 50
    assert view.free.ram_bytes == 6 * GIB
    assert view.used_by_others.ram_bytes == 2 * GIB


def test_refused_commit_rolls_back_and_lists_every_shortage(node: Node) -> None:
    commit(node, LedgerItem("first", SMALL, (20_000,)))
    items = [LedgerItem("a", Resources(200, 9 * GIB, GIB), (20_001, 20_000), 2), LedgerItem("b", SMALL)]
    with pytest.raises(Refusal) as caught:
        commit(node, *items, deployment="d2")
    assert [reason.check for reason in caught.value.reasons] == ["cpu", "ram", "ports"]
    assert Reservation.objects.count() == 1
    assert list(PortReservation.objects.values_list("port", flat=True)) == [20_000]


def test_repeated_commit_is_idempotent(node: Node) -> None:
    item = LedgerItem("a", Resources(150, GIB, GIB, (Gpu(vram_bytes=4 * GIB),)), (20_000,), 2)
    first = commit(node, item)
    assert commit(node, item) == first
    assert len(first["a"].ports) == 3
    assert first["a"].ports[0] == 20_000
    assert first["a"].resources.gpus[0].uuid == "GPU-a"
    with pytest.raises(Refusal, match="already committed"):
        commit(node, LedgerItem("a", SMALL))
    for ports in ((), 2), ((20_000,), 1), ((20_001,), 2):
        with pytest.raises(Refusal, match="other resources or ports"):
            commit(node, LedgerItem("a", item.resources, *ports))


def test_unused_commit_expires(node: Node) -> None:
    now = timezone.now()
    commit(node, LedgerItem("a", Resources(200, GIB, GIB), (20_000,)), expires_at=now + timedelta(seconds=9))
    assert ledger.delete_expired_reservations(now) == 0
    assert ledger.delete_expired_reservations(now + timedelta(seconds=10)) == 1
    assert not Reservation.objects.exists()
    assert not PortReservation.objects.exists()


def test_expired_commit_frees_capacity_and_cannot_be_allocated(node: Node) -> None:
    past = timezone.now() - timedelta(seconds=1)
    commit(node, LedgerItem("a", Resources(200, GIB, GIB)), expires_at=past)
    assert ledger.ledger(node).free.cpu_centicores == 200
    with pytest.raises(Refusal, match="its commit has expired"):
        ledger.allocate_reservation("a")
    commit(node, LedgerItem("b", Resources(200, GIB, GIB)))
    assert list(Reservation.objects.values_list("allocation_id", flat=True)) == ["b"]


def test_allocated_reservation_does_not_expire(node: Node) -> None:
    commit(node, LedgerItem("a", SMALL))
    ledger.allocate_reservation("a")
    ledger.allocate_reservation("a")
    assert ledger.delete_expired_reservations(timezone.now() + timedelta(days=1)) == 0
    assert ledger.ledger(node).allocated.cpu_centicores == 100


def test_allocation_requires_a_commit(node: Node) -> None:
    with pytest.raises(Refusal, match="allocation not committed: x: nothing is committed"):
        ledger.allocate_reservation("x")


def test_release_frees_resources_and_ports_and_is_idempotent(node: Node) -> None:
    commit(node, LedgerItem("a", SMALL, (20_000,)), LedgerItem("b", SMALL, (20_001,)))
    ledger.release_reservations(["a", "unknown"])
    ledger.release_reservations(["a"])
    assert list(PortReservation.objects.values_list("port", flat=True)) == [20_001]
    assert ledger.ledger(node).free.cpu_centicores == 100


def test_commit_needs_free_capacity_on_the_hardware(node: Node, probe: FixedProbe) -> None:
    probe.now = make_usage(ram_used_bytes=14 * GIB, disk_free_bytes=GIB)
    with pytest.raises(Refusal) as caught:
        commit(node, LedgerItem("a", Resources(100, 4 * GIB, 10 * GIB)))
    assert [reason.check for reason in caught.value.reasons] == ["machine.ram", "machine.disk"]


def test_pending_commits_reduce_measured_free_capacity(node: Node) -> None:
    tight = make_usage(ram_used_bytes=11 * GIB).document()
    commit(node, LedgerItem("a", Resources(100, 4 * GIB, GIB)), usage=tight)
    with pytest.raises(Refusal, match="1 GiB available"):
        commit(node, LedgerItem("b", Resources(100, 2 * GIB, GIB)), usage=tight)


def test_memory_used_beyond_reservations_can_be_reserved(node: Node) -> None:
    """Otherwise one workload without a limit would close the machine to everybody."""
    full = make_usage(ram_used_bytes=15 * GIB).document()
    with pytest.raises(Refusal, match="1 GiB available"):
        commit(node, LedgerItem("a", Resources(100, 4 * GIB, GIB)), usage=full)
    ledger.record_excess_memory(node, 7 * GIB)
    commit(node, LedgerItem("a", Resources(100, 4 * GIB, GIB)), usage=full)
    assert ledger.ledger(node, full).used_by_others.ram_bytes == 8 * GIB


def test_external_cpu_load_does_not_block_a_commit(node: Node, probe: FixedProbe) -> None:
    probe.now = make_usage(cpu_percent=100.0)
    now = timezone.now()
    for seconds in range(1, int(NUMBERS.cpu_sustained_s), 10):
        UsageSample.objects.create(
            node=node,
            at=now - timedelta(seconds=seconds),
            cpu_percent=100.0,
            ram_used_bytes=0,
            disk_used_bytes=0,
        )
    assert CapacityChecker(node).list_shortages([Resources(200, GIB, GIB)]) == ()
    assert CapacityChecker(node).compute_spare_capacity().free.cpu_centicores == 200
    commit(node, LedgerItem("a", Resources(200, GIB, GIB)))
    assert compute_cpu_busy_fractions([node], now) == [1.0]


def test_a_gpu_is_shared_by_vram_and_never_beyond_it(node: Node) -> None:
    def portion(size: int) -> Resources:
        return Resources(1, GIB, GIB, (Gpu(vram_bytes=size * GIB),))

    commit(node, LedgerItem("a", portion(12)), LedgerItem("b", portion(8)))
    with pytest.raises(Refusal, match="GPU"):
        commit(node, LedgerItem("c", portion(1)))
    ledger.release_reservations(["b"])
    with pytest.raises(Refusal, match="0 free; other work holds 1"):
        commit(node, LedgerItem("c", Resources(1, GIB, GIB, (Gpu(),))))
    ledger.release_reservations(["a"])
    assert (
        commit(node, LedgerItem("c", Resources(1, GIB, GIB, (Gpu(),))))["c"].resources.gpus[0].vram_bytes
        == 20 * GIB
    )


def test_vram_used_by_other_programs_is_not_committed(node: Node, probe: FixedProbe) -> None:
    other = make_usage().gpus[0]
    probe.now = make_usage(gpus=(type(other)(other.gpu, 35 * GIB),))
    with pytest.raises(Refusal, match="GPU"):
        commit(node, LedgerItem("a", Resources(1, GIB, GIB, (Gpu(vram_bytes=10 * GIB),))))


def test_capacity_check_matches_commit_without_writing(node: Node, probe: FixedProbe) -> None:
    probe.busy = frozenset({20_000})
    generation = Onboarding.objects.get().generation
    assert CapacityChecker(node).list_shortages([SMALL], [20_001], 3) == ()
    reasons = CapacityChecker(node).list_shortages([SMALL, SMALL, SMALL], [20_000, 80], 60_000)
    assert [reason.check for reason in reasons] == ["cpu", "ports", "ports", "ports"]
    assert not Reservation.objects.exists()
    assert Onboarding.objects.get().generation == generation


def test_all_deducted_demands_count_in_later_checks(node: Node) -> None:
    fitting = CapacityChecker(node)
    portion = [Resources(0, 1, 1, (Gpu(vram_bytes=GIB // 5),))]
    for number in range(100):
        assert fitting.list_shortages(portion, [20_000 + number], 1) == ()
        fitting.deduct_demands(portion, [20_000 + number], 1)
    lacking = fitting.list_shortages(portion, [20_007], 60_000)
    assert [reason.check for reason in lacking] == ["gpus", "ports", "ports"]
    assert "asked for twice" in lacking[1].message
    fitting.deduct_demands([Resources(150)])
    (reason,) = fitting.list_shortages([SMALL])
    assert (reason.check, reason.needed) == ("cpu", "2.5 cores")


def test_node_that_is_not_onboarded_reports_that_reason() -> None:
    node = make_node("bare", onboard=False)
    assert CapacityChecker(node).list_shortages([SMALL])[0].message == "machine is not offered"
    assert ledger.ledger(node).free == Resources()
    with pytest.raises(Refusal, match="machine is not onboarded"):
        commit(node, LedgerItem("a", SMALL))
