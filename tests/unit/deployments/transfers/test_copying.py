"""Copies on one real disk, from the behavior to the volume: what refuses them, what waits, and what is left."""

import json
from contextlib import closing
from datetime import timedelta
from itertools import product

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Identity
from capabilities.services import ensure_peer_identity, ensure_user_identity, grant_capabilities
from deployments.ensemble.parse import parse_ensemble
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import Allocation, Transfer
from deployments.quotas.services import set_quota
from deployments.rules.states import TransferState
from deployments.transfers.incoming import prune_incoming_copies
from deployments.transfers.services import delete_transfer_source, start_transfer
from deployments.volumes import messages
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from dmsweb.accounts.services import create_user
from node.models import Node, Peer, Volume
from node.volumes.services import sum_settled_volume_bytes
from tests.support.deployments import factories
from tests.support.deployments.volume_copies import VolumeSite, get_refusal, place
from tests.support.trees import MIB, describe_folder, fill_folder
from workers.browse.tree import FileOperationError
from workers.exec.terminals import AllocationTerminals
from workers.transfers.endpoint import TransferEndpoint
from workers.transfers.services import (
    delete_ended_transfer_caches,
    drive_transfer,
    ensure_transfer_cache_folder,
)
from workers.volumes.folders import get_seed_path
from workers.volumes.services import VolumeMeter, describe_volume_copy_wait, purge_deleted_volume

__all__ = ["place"]

pytestmark = pytest.mark.ci

KEY = "0" * 32


def test_copy_under_another_name_is_identical_and_keeps_the_seed_record(place: VolumeSite) -> None:
    place.volume("data")
    fill_folder(place.folder("data"))
    get_seed_path(place.folder("data")).parent.mkdir(parents=True)
    get_seed_path(place.folder("data")).write_text("began so")
    transfer = place.worked(place.ask("copy", Name="data", As="backup")["ID"])
    assert (transfer.state, transfer.reason, place.names()) == (TransferState.DONE, "", ["backup", "data"])
    assert describe_folder(place.folder("backup")) == describe_folder(place.folder("data"))
    assert get_seed_path(place.folder("backup")).read_text() == "began so"
    assert 3 * MIB < transfer.sent_bytes < transfer.total_bytes and 0 < transfer.final_bytes < MIB / 20
    assert AuditEntry.objects.filter(path="/dms/node/volume/copy", outcome="allowed").count() == 1
    delete_ended_transfer_caches()
    assert not list(ensure_transfer_cache_folder().iterdir())
    delete_transfer_source(transfer)
    assert place.worked(transfer.pk).source is None and place.names() == ["backup"]


def test_a_copy_waits_for_the_writer_and_nothing_can_use_it_meanwhile(place: VolumeSite) -> None:
    place.volume("data")
    factories.started(writer := place.mounting("data"))
    transfer = place.worked(place.ask("copy", Name="data", As="backup")["ID"])
    assert transfer.state == TransferState.CAUGHT_UP and "stop uses-data" in transfer.reason
    assert sum_settled_volume_bytes(place.node) > Volume.objects.get(name="data").used_bytes
    reader, copied_mib = place.mounting("backup"), Volume.objects.get(name="backup").used_bytes / MIB
    assert describe_volume_copy_wait(reader) == f"the volume backup is copied ({copied_mib:.1f} MiB so far)"
    with pytest.raises(OpenFailedError, match="not whole yet"):
        AllocationTerminals().open_volume(transfer.copy_id, ExecCommand(files="look", argv=("/", "0", "1")))
    get_refusal("not_copied", place, "copy", Name="backup", As="third")
    for name in ("data", "backup"):
        assert f"volumes cancel {transfer.pk}" in get_refusal("volume_copied", place, "delete", Name=name)
    (place.folder("data") / "notes").write_text("the last words")
    factories.report_ended(writer, "exited")
    assert place.worked(transfer.pk).state == TransferState.DONE
    assert (
        place.folder("backup") / "notes"
    ).read_text() == "the last words" and not describe_volume_copy_wait(reader)


@pytest.mark.parametrize("cancelled", [True, False])
def test_a_volume_stays_whole_until_the_finished_copy_replaces_it(place: VolumeSite, cancelled: bool) -> None:
    place.volume("data", "new")
    former = place.volume("backup", "old")
    for name in ("data", "backup"):
        (place.folder(name) / "large").write_bytes(b"1" * MIB)
    assert "--replace" in get_refusal("volume_exists", place, "copy", Name="data", As="backup")
    factories.started(writer := place.mounting("data"))
    transfer = place.worked(place.ask("copy", Name="data", As="backup", Replace=True)["ID"])
    assert (transfer.sent_bytes, (place.folder("backup") / "notes").read_text()) == (3, "old")
    assert not describe_volume_copy_wait(place.mounting("backup"))
    if cancelled:
        assert place.ask("copy/cancel", ID=transfer.pk)["State"] == "cancelled"
    factories.report_ended(writer, "exited")
    assert place.worked(transfer.pk).copy == (None if cancelled else former)
    assert (place.folder("backup") / "notes").read_text() == ("old" if cancelled else "new")
    assert place.names() == ["backup", "data"]


def test_finished_copy_is_not_removed_before_it_replaces_the_target(place: VolumeSite) -> None:
    place.volume("data", "new")
    place.volume("backup", "old")
    key = place.ask("copy", Name="data", As="backup", Replace=True)["ID"]
    for _ in range(2):
        drive_transfer(key)
    purge_deleted_volume(Volume.objects.get(delete_wanted=True))
    assert place.worked(key).state == TransferState.DONE
    assert (place.folder("backup") / "notes").read_text() == "new"


def test_copy_does_not_replace_a_volume_that_was_mounted_meanwhile(place: VolumeSite) -> None:
    place.volume("data", "new")
    place.volume("backup", "old")
    key = place.ask("copy", Name="data", As="backup", Replace=True)["ID"]
    drive_transfer(key)
    factories.started(user := place.mounting("backup"))
    assert "is mounted" in place.worked(key).reason
    assert (place.folder("backup") / "notes").read_text() == "old"
    factories.report_ended(user, "exited")
    assert place.worked(key).state == TransferState.DONE


def test_impossible_copy_is_refused_immediately(place: VolumeSite) -> None:
    data = place.volume("data")
    get_refusal("same_place", place, "copy", Name="data")
    get_refusal("not_found", place, "copy", place.bob, Name="data", As="mine")
    assert "machines shows them" in get_refusal("not_found", place, "copy", Name="data", To="nowhere")
    small = factories.make_node(disk_bytes=MIB // 2)
    assert "offers no more than" in get_refusal("no_room", place, "copy", Name="data", To=small.name)
    Node.objects.filter(pk=small.pk).update(draining_at=timezone.now())
    get_refusal("not_taken", place, "copy", Name="data", To=small.name)
    Node.objects.filter(pk=small.pk).update(site=(site := factories.make_owner("site").did))
    Peer.objects.create(did=site, addresses=["/ip4/192.0.2.1/tcp/9000"])
    assert "connection anywhere" in get_refusal("no_https", place, "copy", Name="data", To=small.name)
    set_quota(place.alice, {"disk_bytes": MIB + 1})
    assert "quota" in get_refusal("no_room", place, "copy", Name="data", As="backup")
    set_quota(place.alice, {"disk_bytes": None})
    key = start_transfer(data, place.node, name="backup").pk
    get_refusal("volume_copied", place, "copy", Name="data", As="backup")
    get_refusal("not_found", place, "copy/cancel", place.bob, ID=key)
    assert [place.ask("copy/list", who)["Total"] for who in (place.alice, place.bob)] == [1, 0]


def test_a_copy_that_outgrows_the_quota_fails_and_leaves_nothing(place: VolumeSite) -> None:
    place.volume("data")
    set_quota(place.alice, {"disk_bytes": 3 * MIB})
    key = place.ask("copy", Name="data", As="backup")["ID"]
    (place.folder("data") / "grown").write_bytes(b"1" * 5 * MIB)
    transfer = place.worked(key)
    assert transfer.state == TransferState.FAILED and "quota" in transfer.reason
    assert place.names() == ["data"]


def test_a_copy_to_a_node_that_cannot_be_reached_waits_with_the_reason_and_makes_no_progress(
    place: VolumeSite,
) -> None:
    away = factories.make_node()
    Node.objects.filter(pk=away.pk).update(lost_at=(long_ago := timezone.now() - timedelta(days=2)))
    opened = start_transfer(place.volume("data"), away)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DMS_NODE_ID", str(place.node.pk))
        transfer = place.worked(opened.pk)
        assert (transfer.state, transfer.changed_at) == (TransferState.COPYING, opened.changed_at)
        assert transfer.reason and transfer.due_at > opened.due_at
        Transfer.objects.update(changed_at=long_ago)
        drive_transfer(opened.pk)
    assert Transfer.objects.get().state == TransferState.FAILED


@pytest.fixture
def site(place: VolumeSite) -> Identity:
    site = ensure_peer_identity(encode_did_key(PrivateKey.generate().public))
    grant_capabilities(place.node.identity, site.did, ["/dms/deployment"], timedelta(days=1))
    return site


def test_provider_lists_a_copy_only_when_complete_and_ignores_late_requests(
    place: VolumeSite, site: Identity
) -> None:
    asked = {"Peer": place.node.peer_id, "Name": "data", "Key": KEY}
    assert place.ask(messages.RECEIVE, site, **asked) == {"Whole": False}
    assert place.ask(messages.LIST, site)["Volumes"] == []
    get_refusal("not_found", place, messages.KEEP, site, **asked | {"Key": "1" * 32})
    for _ in range(2):
        place.ask(messages.KEEP, site, **asked)
        assert place.ask(messages.RECEIVE, site, **asked) == {"Whole": True}
    assert [one["Name"] for one in place.ask(messages.LIST, site)["Volumes"]] == ["data"]
    with pytest.raises(OpenFailedError, match="receives no copy"):
        AllocationTerminals().open_volume(Volume.objects.get().pk, ExecCommand(files="receive", argv=("/",)))
    get_refusal("volume_exists", place, messages.RECEIVE, site, **asked | {"Key": "1" * 32})


def test_sync_gets_no_secret_that_a_service_has_left_in_its_volume(place: VolumeSite) -> None:
    volume = place.volume("data")
    service = factories.make_allocation(
        "service", volumes=[{"type": "local", "src": "data", "mount_destination": "/d"}]
    )
    secret = {"path": "/d/token", "content": "made-up", "confidential": True}
    service |= {"executor": "docker", "execution": {"type": "docker", "image": "base", "files": [secret]}}
    writer = place.mounting("data")
    ensemble = parse_ensemble(json.dumps(factories.make_ensemble({"db": service}))).require_ensemble()
    Allocation.objects.filter(pk=writer.pk).update(spec=ensemble.allocations["db"].document())
    (place.folder("data") / "token").write_text("made-up")
    download = ExecCommand(files="download", argv=("/",))
    with closing(AllocationTerminals().open_volume(volume.pk, download)) as terminal:
        source = TransferEndpoint(terminal, "data", lambda: None)
        source.read_greeting()
        with pytest.raises(FileOperationError, match="is a secret"):
            source.call(list[object], "read", [["token", 0, 7, False]])


def test_nobody_uploads_into_a_volume_that_the_site_fills(place: VolumeSite) -> None:
    key = place.volume("data").pk
    for name, work in product(MANAGED_VOLUMES, ("unpack", "upload")):
        Volume.objects.update(name=name)
        with pytest.raises(OpenFailedError, match="only the site puts files"):
            AllocationTerminals().open_volume(key, ExecCommand(files=work, argv=("/",)))


def test_operator_can_copy_another_persons_volume_but_not_replace_one(place: VolumeSite) -> None:
    place.volume("data")
    operator = ensure_user_identity(create_user("opa", role="operator"))
    get_refusal("not_authorized", place, "copy", operator, Name="data", As="spare", Replace=True)
    assert place.ask("copy", operator, Name="data", As="spare")["Name"] == "spare"


def test_a_site_reaches_no_volume_of_another_owner(place: VolumeSite, site: Identity) -> None:
    place.volume("data")
    named = {"Peer": place.node.peer_id, "Name": "data"}
    for act in ("send", "receive"):
        get_refusal("not_found", place, messages.FILES, site, **named, Files=act, Command=["/"])
    for path in (messages.RECEIVE, messages.KEEP):
        place.ask(path, site, **named, Key=KEY, Replace=True)
    VolumeMeter().sweep(place.node)
    assert (place.folder("data") / "notes").read_text() == "notes"


def test_provider_enforces_its_limits_and_deletes_abandoned_copies(place: VolumeSite, site: Identity) -> None:
    asked = {"Peer": place.node.peer_id, "Name": "data", "Key": KEY}
    Node.objects.update(preferences={"owners": {"deny": [site.did]}})
    get_refusal("not_taken", place, messages.RECEIVE, site, **asked)
    Node.objects.update(preferences={"owner_share": 10})
    assert "10 %" in get_refusal(
        "no_room", place, messages.RECEIVE, site, **asked, SizeBytes=6 * factories.GIB
    )
    place.ask(messages.RECEIVE, site, **asked)
    assert prune_incoming_copies(timezone.now()) == 0
    assert prune_incoming_copies(timezone.now() + timedelta(seconds=NUMBERS.transfer_patience_s + 1)) == 1
    assert Volume.objects.get().delete_wanted
