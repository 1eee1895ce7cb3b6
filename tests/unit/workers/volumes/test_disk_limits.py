"""An allocation near its disk limit: warned once for each step, and ended with the place that is full."""

from pathlib import Path

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, DeploymentEvent
from node.volumes.services import record_volume_mount, start_volume_charge
from tests.support.deployments import factories
from workers.docker.usage import find_fullest_folder
from workers.executors.base import Cause
from workers.runner import disk_limits

GIB = 1 << 30


class Engine:
    """An executor that has written `own` bytes to the allocation's own disk."""

    def __init__(self, own: int) -> None:
        self.own = own
        self.killed = ""

    def measure_disk_usage(self, execution_id: str) -> int:
        return self.own

    def find_fullest_folder(self, execution_id: str) -> str:
        return "/var/log"

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        assert cause is Cause.DISK_LIMIT
        self.killed = detail


@pytest.fixture
def row(db: None, monkeypatch: pytest.MonkeyPatch) -> Allocation:
    """A service with 1 GiB of disk that mounts the volume `data`."""
    node, owner = factories.make_node(), factories.make_owner()
    mounting = factories.make_allocation(
        "service", volumes=[{"type": "local", "name": "d", "src": "data", "mount_destination": "/d"}]
    )
    deployment = factories.submit_ensemble(node, owner, factories.make_ensemble({"app": mounting}))
    deployment_advance(deployment.pk)
    found = deployment.allocations.get()
    volume = record_volume_mount(node, owner=owner, folder="f", name="data", now=timezone.now())
    start_volume_charge(volume.pk, found.pk)
    return found


def looked(row: Allocation, monkeypatch: pytest.MonkeyPatch, own: float, in_volumes: float = 0.0) -> Engine:
    engine = Engine(int(own * GIB))
    monkeypatch.setattr(disk_limits, "get_allocation_executor", lambda allocation: engine)
    for volume in row.node.volumes.all():
        volume.charges = {row.pk: int(in_volumes * GIB)}
        volume.save()
    disk_limits.enforce_disk_limit(row, int(in_volumes * GIB))
    return engine


def warnings() -> list[str]:
    rows = DeploymentEvent.objects.filter(data__has_key="disk_percent").order_by("pk")
    return list(rows.values_list("text", flat=True))


def test_each_disk_usage_threshold_is_warned_once(row: Allocation, monkeypatch: pytest.MonkeyPatch) -> None:
    for own in (0.5, 0.81, 0.82, 0.7, 0.85, 0.96, 0.97):
        assert looked(row, monkeypatch, own).killed == ""
    first, second = warnings()
    assert "has used 829.43 MiB of the 1 GiB" in first and "the folder /var/log of its own disk" in first
    assert "983.03 MiB" in second and "give app more disk" in second


def test_disk_limit_failure_names_the_full_volume(row: Allocation, monkeypatch: pytest.MonkeyPatch) -> None:
    told = looked(row, monkeypatch, 0.1, 0.95).killed
    assert "its limit is 1 GiB; most of it is in the volume data (/d)" in told


def test_fullest_folder_is_found_without_following_symlinks(tmp_path: Path) -> None:
    layer, outside = tmp_path / "upper", tmp_path / "outside"
    for folder, size in (
        (layer / "var" / "log" / "app", 900_000),
        (layer / "tmp", 50_000),
        (outside, 5_000_000),
    ):
        folder.mkdir(parents=True)
        (folder / "file").write_bytes(b"x" * size)
    (layer / "link").symlink_to(outside)
    document = {"GraphDriver": {"Data": {"UpperDir": str(layer)}}}
    assert find_fullest_folder(document, {}) == "/var/log"
    assert find_fullest_folder({}, {}) == ""


def test_allocation_furthest_over_its_reservation_is_ended_when_the_offer_is_full(
    row: Allocation, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = Engine(0)
    monkeypatch.setattr(disk_limits, "get_allocation_executor", lambda allocation: engine)
    offered = row.node.onboarding.disk_bytes
    disk_limits.evict_for_disk_pressure(row.node, {row: offered})
    assert engine.killed == ""
    disk_limits.evict_for_disk_pressure(row.node, {row: offered + 1})
    assert "furthest over its 1 GiB" in engine.killed
