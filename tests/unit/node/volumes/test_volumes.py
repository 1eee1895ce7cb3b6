"""What lies in volumes counts once: for who writes it now, then by itself."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.machines.rules.resources import Resources
from node.machines.services import ledger
from node.machines.services.ledger import LedgerItem
from node.models import Node, Volume
from node.volumes import services as volumes
from node.volumes.person_keys import build_keeper_id, derive_keeper_folder
from node.volumes.rules import compute_settled_bytes, distribute_volume_charges
from tests.support.node.hardware import GIB, make_node

pytestmark = pytest.mark.postgresql

MIB = 1 << 20
charges = st.dictionaries(st.sampled_from("abcd"), st.integers(-100, 1_000), min_size=1)


@given(st.integers(-2_000, 2_000), charges, st.dictionaries(st.sampled_from("abcd"), st.integers(0, 500)))
def test_volume_growth_is_charged_once(change: int, before: dict[str, int], written: dict[str, int]) -> None:
    after = distribute_volume_charges(change, before, written)
    assert sum(after.values()) - sum(before.values()) == change
    assert after.keys() == before.keys()


def test_reader_is_not_charged_for_the_growth_of_a_writer() -> None:
    assert distribute_volume_charges(500, {"reader": 0, "writer": 0}, {"reader": 0, "writer": 700}) == {
        "reader": 0,
        "writer": 500,
    }
    # One of whom nothing is known any more, since it has ended, is the one who wrote.
    assert distribute_volume_charges(500, {"reader": 0, "ended": 0}, {"reader": 0}) == {
        "reader": 0,
        "ended": 500,
    }
    assert distribute_volume_charges(500, {"one": 0, "other": 0}) == {"one": 250, "other": 250}
    assert distribute_volume_charges(-600, {"reader": 0, "writer": 500}) == {"reader": -50, "writer": -50}


def test_deleting_existing_data_lets_an_allocation_write_as_much_again() -> None:
    after = distribute_volume_charges(300, distribute_volume_charges(-200, {"one": 0}))
    assert after == {"one": 100}
    assert compute_settled_bytes(1_100, after) == 1_000


@pytest.fixture
def node(db: Any) -> Node:
    return make_node()


def commit(node: Node, name: str, disk: int) -> None:
    ledger.commit(
        node,
        deployment_id=name,
        owner=node.identity,
        items=[LedgerItem(name, Resources(1, MIB, disk))],
        expires_at=timezone.now() + timedelta(minutes=5),
    )
    ledger.allocate_reservation(name)


def volume(node: Node, name: str, owner: Identity | None = None) -> Volume:
    return volumes.record_volume_mount(
        node, owner=owner or node.identity, folder="f", name=name, now=timezone.now()
    )


def test_data_left_in_a_volume_by_a_job_stays_in_the_ledger(node: Node) -> None:
    commit(node, "job", 20 * GIB)
    row = volume(node, "data")
    volumes.record_volume_size(row.pk, 0, timezone.now())
    volumes.start_volume_charge(row.pk, "job")
    volumes.record_volume_size(row.pk, 15 * GIB, timezone.now())
    view = ledger.ledger(node)
    # While the job runs it is charged, within what it was granted.
    assert (view.volumes.disk_bytes, view.free.disk_bytes) == (0, 30 * GIB)
    assert volumes.sum_charges_by_allocation(node) == {"job": 15 * GIB}
    ledger.release_reservations(["job"])
    view = ledger.ledger(node)
    assert (view.volumes.disk_bytes, view.free.disk_bytes) == (15 * GIB, 35 * GIB)
    assert view.view()["volumes"]["disk_bytes"] == 15 * GIB
    with pytest.raises(Refusal) as caught:
        commit(node, "next", 40 * GIB)
    (reason,) = caught.value.reasons
    assert reason.message == "disk: 40 GiB needed, 35 GiB available; volumes hold 15 GiB"
    assert "./dms volumes list" in reason.hint


def test_existing_volume_data_is_not_charged_to_a_job(node: Node) -> None:
    row = volume(node, "data")
    volumes.start_volume_charge(row.pk, "reader")
    # Nobody had measured it before: a folder of an earlier release, or one that was too large.
    volumes.record_volume_size(row.pk, 2 * GIB, timezone.now())
    assert volumes.sum_charges_by_allocation(node) == {"reader": 0}
    assert volumes.sum_settled_volume_bytes(node) == 2 * GIB
    volumes.record_volume_size(row.pk, 3 * GIB, timezone.now())
    assert volumes.sum_charges_by_allocation(node) == {"reader": GIB}


def test_outdated_volume_measurement_is_ignored(node: Node) -> None:
    row, began = volume(node, "data"), timezone.now()
    volumes.record_volume_size(row.pk, 5 * GIB, timezone.now())
    volumes.record_volume_size(row.pk, GIB, began)
    assert volumes.sum_settled_volume_bytes(node) == 5 * GIB


def test_unknown_folders_get_a_row_and_rows_without_a_folder_are_marked_missing(node: Node) -> None:
    gone = volume(node, "gone")
    volumes.sync_volume_rows(
        node,
        {
            (derive_keeper_folder(build_keeper_id(Identity.objects.get().did, "a" * 16)), "old"),
            ("h2", "lost"),
        },
        timezone.now(),
    )
    rows = {row.name: row.owner for row in Volume.objects.all()}
    assert rows["lost"] is None and rows["old"] is not None
    assert Volume.objects.get(pk=gone.pk).missing_at is not None
    volumes.sync_volume_rows(node, {(gone.folder, gone.name)}, timezone.now())
    assert Volume.objects.get(pk=gone.pk).missing_at is None
