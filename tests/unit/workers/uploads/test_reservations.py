"""Uploads that run side by side, or for long, stay within disk limits and quotas together."""

import io
import tarfile
import uuid
from contextlib import closing
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from deployments.quotas.services import set_quota
from deployments.worker_interfaces import ExecCommand
from node.volumes.services import record_volume_mount, start_volume_charge, sum_charges_by_allocation
from tests.support.deployments import factories
from tests.support.require import require
from workers.browse.source import open_folder_files
from workers.browse.space import SpaceRequest
from workers.docker import browse
from workers.docker.folders import ENGINE
from workers.executors.order import Mount
from workers.uploads.removal import remove_folder
from workers.uploads.reservation import grants
from workers.uploads.reservation.grants import UploadGrants, UploadTarget
from workers.volumes.folders import create_volume_folder, get_volume_folder
from workers.volumes.services import VOLUME_METER

pytestmark = pytest.mark.ci
MIB = 1 << 20


class Machine:
    """A node with real volumes of one owner. Its services write nothing to their own disks."""

    def __init__(self) -> None:
        self.node, self.owner = factories.make_node(), factories.make_owner()
        self.folder = get_volume_folder(settings.DMS_HOME.root, uuid.uuid4().hex, "")

    def add_volume(self, name: str = "data") -> UploadTarget:
        create_volume_folder(self.folder / name)
        row = record_volume_mount(
            self.node, owner=self.owner, folder=self.folder.name, name=name, now=timezone.now()
        )
        VOLUME_METER.measure(row)
        return UploadTarget(self.node, volume_id=row.pk)

    def add_service(self, volume: UploadTarget | None, **disk: str) -> Allocation:
        spec = factories.make_allocation(
            "service", volumes=[{"type": "local", "name": "d", "src": "data", "mount_destination": "/d"}]
        )
        spec["resources"]["disk"] = disk
        deployment = factories.submit_ensemble(
            self.node,
            self.owner,
            factories.make_ensemble({"app": spec}),
            name=f"app-{Allocation.objects.count()}",
        )
        deployment_advance(deployment.pk)
        deployment.allocations.update(status=Allocation.Status.RUNNING)
        allocation = deployment.allocations.get()
        if volume:
            start_volume_charge(volume.volume_id, allocation.pk)
        return allocation

    def write(self, path: str, mib: int) -> None:
        (self.folder / path).write_bytes(b"1" * mib * MIB)


@pytest.fixture
def machine(db, monkeypatch):
    monkeypatch.setattr(
        grants, "NUMBERS", replace(NUMBERS, upload_wait_s=0, upload_grant_s=600, disk_check_s=600)
    )
    executor = SimpleNamespace(measure_disk_usage=lambda execution_id: 0)
    monkeypatch.setattr("workers.runner.disk_limits.get_allocation_executor", lambda allocation: executor)
    machine = Machine()
    yield machine
    remove_folder(machine.folder)


def reserve(upload: UploadGrants, mib: int, *, used_mib: int = 0, mount: str = "") -> bool:
    return upload.renew(SpaceRequest(used_mib * MIB, mib * MIB, mount=mount)).size >= mib * MIB


def test_uploads_to_a_service_and_to_its_volume_share_its_limit(machine):
    volume = machine.add_volume()
    service = machine.add_service(volume, size="16MiB")
    first, second = UploadGrants(volume), UploadGrants(UploadTarget(machine.node, service.pk))
    assert reserve(first, 10)
    assert not reserve(second, 10)
    first.settle(0)
    assert not reserve(second, 16)  # the service needs some space itself
    assert reserve(second, 15)


def test_one_of_three_uploads_gets_space_for_its_whole_file(machine):
    volume = machine.add_volume()
    machine.add_service(volume, size="64MiB")
    uploads = [UploadGrants(volume) for _ in range(3)]
    for upload in uploads:
        upload.renew(SpaceRequest(used=0, needed=4_096))
    request = SpaceRequest(used=4_096, needed=MIB, expected=50 * MIB)
    assert [upload.renew(request).size >= 50 * MIB for upload in uploads] == [True, False, False]


def test_volumes_share_the_quota_and_written_bytes_count_once(machine):
    set_quota(machine.owner, {"disk_bytes": 16 * MIB})
    first, second = UploadGrants(machine.add_volume("a")), UploadGrants(machine.add_volume("b"))
    assert reserve(first, 10)
    machine.write("a/file", 10)
    assert not reserve(second, 10)
    first.settle(10 * MIB)
    assert not reserve(second, 7)
    assert reserve(second, 5)


def test_shared_volume_counts_unmeasured_uploads_against_the_smaller_limit(machine):
    volume = machine.add_volume()
    machine.add_service(volume, size="16MiB")
    upload = UploadGrants(UploadTarget(machine.node, machine.add_service(volume, size="1GiB").pk))
    assert reserve(upload, 10, mount="/d")
    assert not reserve(upload, 10, used_mib=10, mount="/d")
    assert reserve(upload, 100)


def test_reservation_of_a_dead_process_expires(machine, monkeypatch):
    volume = machine.add_volume()
    machine.add_service(volume, size="16MiB")
    monkeypatch.setattr(grants, "GRACE_S", -601)
    assert reserve(UploadGrants(volume), 10)
    assert reserve(UploadGrants(volume), 10)


def test_services_that_may_use_the_whole_offer_share_it(machine):
    services = [machine.add_service(None, size="16MiB", limit="offer") for _ in range(2)]
    first, second = (UploadGrants(UploadTarget(machine.node, service.pk)) for service in services)
    two_thirds = machine.node.onboarding.disk_bytes * 2 // 3 // MIB
    assert reserve(first, two_thirds)
    assert not reserve(second, two_thirds)


def test_service_is_not_charged_for_what_an_upload_wrote_before_its_start(machine):
    volume = machine.add_volume()
    assert reserve(UploadGrants(volume), 20)
    machine.write("data/file", 20)
    service = machine.add_service(None, size="16MiB")
    VOLUME_METER.start_charging(service, [Mount(machine.folder / "data", "/d")])
    volume.measure_volumes()
    assert sum_charges_by_allocation(machine.node) == {service.pk: 0}


@pytest.mark.parametrize("helper", ["process", "container"])
def test_upload_program_accounts_for_bytes_written_after_its_start(machine, monkeypatch, helper):
    volume, folder = machine.add_volume(), machine.folder / "data"
    machine.add_service(volume, size="16MiB")
    start = partial(open_folder_files, folder)
    if helper == "container":  # as on a site without root
        require("docker")
        start = partial(browse.browse_host_folder, ENGINE, folder)
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        entry = tarfile.TarInfo("late")
        entry.size = 10 * MIB
        tar.addfile(entry, io.BytesIO(bytes(entry.size)))
    # Only this thread sees the test's transaction, so it answers the program itself.
    servers = []
    monkeypatch.setattr(grants, "run_in_thread", lambda name, serve: servers.append(serve))
    with closing(grants.start_upload(volume, ExecCommand(files="unpack", argv=("/",)), start)) as terminal:
        machine.write("data/own", 10)
        terminal.write(archive.getvalue()[: tarfile.RECORDSIZE])
        terminal.close_input()
        servers[0]()
        assert b"late does not fit: the disk limit" in b"".join(data for _, data in iter(terminal.read, None))
