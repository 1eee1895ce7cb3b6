"""The results of guests count against the offer, and a clean-up takes only what an ended site has left."""

import os

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.guests.leftovers import describe_leftovers, remove_leftovers
from deployments.lending.disk import list_site_disks
from deployments.lending.guests import require_former_guest
from deployments.lending.services import pause_lending
from deployments.uploads.services import open_store_for_upload
from node.machines.rules.succession import Claimant, LedgerHolder
from node.machines.services.balance import compute_free_capacity, load_ledger_account
from node.machines.services.ledger import ledger
from node.models import GuestOutput, Image, Node, Onboarding, Peer, Volume
from node.volumes.services import DELETED_PREFIX
from tests.support.deployments import factories
from tests.support.guest_accounts import make_guest_account
from workers.volumes.limits import RealDisk, measure_disk_pools
from workers.volumes.services import VolumeMeter, purge_deleted_volume

pytestmark = [pytest.mark.django_db, pytest.mark.ci]
GIB, MIB = 1 << 30, 1 << 20


@pytest.fixture
def node() -> Node:
    return factories.make_node(disk_bytes=50 * GIB)


def make_guest(name: str, did: str = "did:key:zGuest") -> Identity:
    return Identity.objects.create(kind=Identity.Kind.PEER, name=name, did=did)


def store_output(node: Node, owner: Identity) -> None:
    GuestOutput.objects.create(
        node=node, owner=owner, deployment_id="job", results_bytes=29 * GIB, log_bytes=GIB
    )


def test_results_reduce_free_disk_for_all_but_their_own_job(node: Node) -> None:
    guest = make_guest("lab")
    store_output(node, guest)

    def compute_free_gib(owner_id: int, deployment_id: str) -> float:
        account = load_ledger_account(node, timezone.now())
        claimant = Claimant(LedgerHolder(owner_id, deployment_id))
        return (
            compute_free_capacity(node, node.onboarding, account, None, claimant).view.free.disk_bytes / GIB
        )

    assert ledger(node).free.disk_bytes == 20 * GIB
    assert compute_free_gib(guest.pk, "job") == 50
    assert compute_free_gib(guest.pk, "another") == compute_free_gib(guest.pk + 1, "job") == 20


def test_results_in_the_volume_of_uploads_count_once(node: Node) -> None:
    store_output(node, guest := make_guest("lab"))
    Volume.objects.create(
        node=node, owner=guest, folder="f", name=".files", used_bytes=31 * GIB, settled_bytes=31 * GIB
    )
    _, offer = measure_disk_pools(node, {}, RealDisk(500 * GIB, 0))
    assert offer.left_bytes == 18 * GIB
    assert dict(list_site_disks()[0].list_parts()) == {"results": 29 * GIB, "logs": GIB, "uploads": 2 * GIB}


def upload(owner: Identity, size_mib: int) -> None:
    open_store_for_upload(owner).add_all([os.urandom(MIB // 2) for _ in range(2 * size_mib)])


@pytest.mark.parametrize("is_offered_elsewhere", [False, True])
def test_uploads_of_all_guest_accounts_stay_within_the_offer(node: Node, is_offered_elsewhere: bool) -> None:
    lena, omar = make_guest_account("lena"), make_guest_account("omar")
    if is_offered_elsewhere:
        node.onboarding.delete()
        factories.make_node()
    Onboarding.objects.update(disk_bytes=11 * MIB // 2)
    pause_lending(node.identity, timezone.now(), evicts=True)

    upload(lena, 3)
    with pytest.raises(Refusal, match="offer"):
        upload(lena, 3)
    VolumeMeter().sweep(node)
    Volume.objects.filter(owner=None).delete()  # the files that earlier tests have left in the home
    assert [(disk.site, disk.uploads_bytes // MIB) for disk in list_site_disks()] == [("lena", 3)]
    with pytest.raises(Refusal, match="offer"):
        upload(omar, 3)
    upload(lena, 2)
    upload(factories.make_owner(), 6)


def test_guest_account_uploads_nothing_while_nothing_is_offered(node: Node) -> None:
    guest = make_guest_account()
    node.onboarding.delete()
    with pytest.raises(Refusal, match="offer"):
        upload(guest, 1)


def test_hidden_volumes_are_counted_under_their_content_type(node: Node) -> None:
    guest = make_guest("lab")
    for name, size in {".files": 1, ".dataset-copies": 2, ".build-caches": 4, "data": 8}.items():
        Volume.objects.create(node=node, owner=guest, folder="f", name=name, used_bytes=size)
    Volume.objects.create(node=node, owner=factories.make_owner(), folder="own", name="data", used_bytes=16)
    (disk,) = list_site_disks()
    assert dict(disk.list_parts()) == {"uploads": 1, "datasets": 2, "images": 4, "volumes": 8}
    assert disk.total_bytes == 15


def test_image_used_by_another_account_is_transferred_to_it(node: Node) -> None:
    guest, owner = make_guest("lab"), factories.make_owner()
    task = factories.make_allocation(executor="docker", execution={"type": "docker", "image": "shared:1"})
    deployment_advance(factories.submit_ensemble(node, owner, factories.make_ensemble({"main": task})).pk)
    for name in ("shared:1", "theirs:1"):
        Image.objects.create(node=node, owner=guest, image_id=name, names=[name], label=name, brought=True)
    assert describe_leftovers(guest).images == ["theirs:1"]
    remove_leftovers(guest, owner)
    images = Image.objects.values_list("label", "owner", "delete_wanted")
    assert list(images) == [("shared:1", owner.pk, False), ("theirs:1", guest.pk, True)]


def test_cleanup_requires_a_name_that_matches_exactly_one_ended_site() -> None:
    def find_refusal(name: str) -> str:
        with pytest.raises(Refusal) as refusal:
            require_former_guest(name)
        return refusal.value.code

    first = make_guest("lab")
    peer = Peer.objects.create(did=first.did, name="lab", via="hello")
    assert (find_refusal("lab"), find_refusal(factories.make_owner().did)) == ("site_not_ended", "not_found")
    Peer.objects.update(agreement_ended_at=timezone.now())  # the guest has ended it
    assert require_former_guest("lab") == first
    peer.delete()
    assert require_former_guest("lab") == first
    make_guest("lab", "did:key:zOther")
    assert (find_refusal("lab"), require_former_guest(first.did)) == ("ambiguous_name", first)


def test_last_volume_of_an_ended_site_takes_the_empty_folders_of_its_people_along(node: Node) -> None:
    name = f"{DELETED_PREFIX}1"
    volume = Volume.objects.create(
        node=node, owner=make_guest("lab"), folder="lab", name=name, delete_wanted=True
    )
    volumes = settings.DMS_HOME.root / "work/volumes"
    for folder in (f"lab/{name}", "lab-bob", "other-ann"):
        (volumes / folder).mkdir(parents=True)

    purge_deleted_volume(volume)

    assert [(volumes / folder).exists() for folder in ("lab", "lab-bob", "other-ann")] == [False, False, True]
