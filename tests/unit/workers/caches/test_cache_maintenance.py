"""Unused caches hold no space that anybody needs, and a cache in use stays."""

import shutil
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.conf import settings
from django.contrib.auth import get_user_model
from django.utils import timezone

from capabilities.models import Identity
from deployments.lending.behaviors import clear_guest_caches
from deployments.lending.disk import list_site_disks
from deployments.models import Quota
from deployments.volumes.selectors import load_disk_quota
from node.machines.services.ledger import ledger
from node.models import Node, Peer, Volume
from node.volumes.person_keys import build_keeper_id, derive_keeper_folder
from node.volumes.services import list_caches, record_cache_use, record_volume_size
from tests.support.deployments import factories
from tests.support.job_caches import remove_job_caches
from workers.caches.folders import create_cache_folder, get_cache_folder
from workers.caches.maintenance import maintain_caches
from workers.executors.base import Cause, ExecutorError
from workers.images.maintenance import run_reclaiming_disk
from workers.volumes import services
from workers.volumes.services import VolumeMeter, purge_deleted_volume, set_deleted_volumes_aside

pytestmark = pytest.mark.django_db
GIB = 1 << 30


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    usage = SimpleNamespace(total=1_000 * GIB, free=500 * GIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    return usage


@pytest.fixture
def node(disk: SimpleNamespace) -> Iterator[Node]:
    with remove_job_caches():
        yield factories.make_node(disk_bytes=50 * GIB)


def add_cache(
    node: Node, owner: Identity, size_gib: int, *, days_ago: int = 0, in_use: bool = False, person: str = ""
) -> Path:
    keeper, used_at = build_keeper_id(owner.did, person), timezone.now() - timedelta(days=days_ago)
    folder = get_cache_folder(settings.DMS_HOME.root, keeper, "")
    create_cache_folder(folder)
    record_cache_use(node, owner=owner, folder=derive_keeper_folder(keeper), allocation_id="job", now=used_at)
    rows = list_caches().filter(folder=derive_keeper_folder(keeper))
    if not in_use:
        rows.update(charges={})
    record_volume_size(rows.get().pk, size_gib * GIB, timezone.now())
    return folder


def make_guest(name: str) -> Identity:
    guest = Identity.objects.create(kind=Identity.Kind.PEER, name=name, did=f"did:key:z{name}")
    Peer.objects.create(did=guest.did, name=name, via="hello")
    return guest


def list_existing(*folders: Path) -> list[bool]:
    return [folder.exists() for folder in folders]


def test_unused_cache_keeps_no_work_from_the_offer_or_the_quota(node: Node) -> None:
    owner = factories.make_owner()
    add_cache(node, owner, 40)

    assert (ledger(node).free.disk_bytes, ledger(node).cache_bytes) == (50 * GIB, 40 * GIB)
    assert load_disk_quota(owner) == (0, None)


@pytest.mark.parametrize("short", ["offer", "disk"])
def test_least_recently_used_cache_goes_first_but_none_in_use(
    node: Node, disk: SimpleNamespace, short: str
) -> None:
    busy, old, new = (
        add_cache(node, factories.make_owner(f"user{days}"), 10, days_ago=days, in_use=days == 3)
        for days in (3, 2, 1)
    )
    assert maintain_caches(node) == 0

    if short == "offer":
        Volume.objects.create(node=node, folder="f", name="data", settled_bytes=25 * GIB)
    else:
        disk.free = 5 * GIB

    assert maintain_caches(node) == 10 * GIB
    assert list_existing(busy, old, new) == [True, False, True]
    assert node.events.latest("pk").text == "cleared a cache of user2 (10 GiB): its space was needed"


def test_cache_beyond_a_quota_goes_before_older_caches_of_others(node: Node) -> None:
    limited = factories.make_owner("limited")
    Quota.objects.create(identity=limited, disk_bytes=5 * GIB)
    folders = add_cache(node, factories.make_owner(), 45, days_ago=5), add_cache(node, limited, 10)

    maintain_caches(node)

    assert list_existing(*folders) == [True, False]


def test_caches_go_with_an_agreement_or_an_account_and_after_a_month(node: Node) -> None:
    ended, staying, disabled = make_guest("ended"), make_guest("staying"), factories.make_owner("disabled")
    Peer.objects.filter(did=ended.did).delete()
    user = get_user_model().objects.bulk_create([get_user_model()(username="gone", is_active=False)])[0]
    Identity.objects.filter(pk=disabled.pk).update(user=user)
    folders = [add_cache(node, owner, 1, days_ago=29) for owner in (staying, ended, disabled)]
    folders.append(add_cache(node, staying, 1, days_ago=31, person="0" * 16))

    maintain_caches(node)

    assert list_existing(*folders) == [True, False, False, False]


def test_start_on_a_full_disk_is_repeated_after_each_cleared_cache(node: Node) -> None:
    folders = [add_cache(node, factories.make_owner(f"user{n}"), 1, days_ago=9 - n) for n in range(8)]

    def start() -> str:
        if sum(list_existing(*folders)) > 1:
            raise ExecutorError(Cause.START_FAILED, "write /layer: no space left on device")
        return "started"

    assert run_reclaiming_disk(node, start) == "started"
    assert list_existing(*folders) == [False] * 7 + [True]


def test_lender_clears_only_unused_caches_of_guests(node: Node) -> None:
    lab, other = make_guest("lab"), make_guest("other")
    add_cache(node, lab, 1, person="0" * 16)
    add_cache(node, lab, 2, person="1" * 16, in_use=True)
    add_cache(node, other, 4)
    add_cache(node, factories.make_owner(), 8)

    outcome = clear_guest_caches(site=lab, node=None)

    assert (outcome.cleared_bytes, outcome.in_use_bytes) == (GIB, 2 * GIB)
    assert {disk.site: disk.caches_bytes // GIB for disk in list_site_disks()} == {"lab": 2, "other": 4}
    assert clear_guest_caches(site=None, node=node).cleared_bytes == 4 * GIB


def test_job_gets_an_empty_cache_while_a_killed_clearing_is_unfinished(node: Node) -> None:
    guest = make_guest("lab")
    (add_cache(node, guest, 1) / "half-deleted").touch()
    clear_guest_caches(site=None, node=None)
    place = {"owner": guest, "folder": derive_keeper_folder(guest.did), "allocation_id": "next"}
    assert not record_cache_use(node, now=timezone.now(), **place)

    set_deleted_volumes_aside(node)
    folder = add_cache(node, guest, 0, in_use=True)

    assert list(folder.iterdir()) == []
    purge_deleted_volume(Volume.objects.get(delete_wanted=True))
    assert [path.name for path in folder.parents[1].iterdir()] == [".job-cache"]


def test_large_cache_is_walked_again_only_when_the_free_space_changes(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    free = SimpleNamespace(size=500 * GIB)
    monkeypatch.setattr(services, "measure_free_bytes", lambda _: free.size)
    monkeypatch.setattr(services, "LARGE_CACHE_WALK_S", 0)
    monkeypatch.setattr(services, "_settle_ended", lambda _: None)
    folder, meter = add_cache(node, factories.make_owner(), 0, in_use=True), VolumeMeter()

    def sweep() -> int:
        list_caches().update(measured_at=timezone.now() - timedelta(minutes=1))
        meter.sweep(node)
        return list_caches().get().used_bytes

    empty_bytes = sweep()
    (folder / "model").write_bytes(bytes(1 << 20))
    assert sweep() == empty_bytes

    free.size -= GIB
    assert sweep() >= 1 << 20
