"""The orchestrator names, remembers and follows the volumes of its people at a provider."""

from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity, grant_capabilities
from deployments.engine.advance import deployment_advance
from deployments.ensemble.names import VOLUME as VOLUME_NAME
from deployments.models import Deployment, Part
from deployments.volumes import messages
from deployments.volumes.messages import StoredVolume
from deployments.volumes.removal import delete_volume
from deployments.volumes.site_selectors import require_hosted_volumes
from deployments.volumes.site_services import assign_remote_volume, sync_remote_volumes
from node.actors.invocation import invoke
from node.models import Volume
from node.peers.rules.delivery import Unreachable
from node.volumes.person_keys import (
    append_person_key,
    derive_keeper_folder,
    derive_person_key,
    split_person_key,
)
from node.volumes.services import record_cache_use, record_volume_mount
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    offer_capacity,
    simulate_silence,
    start_remote_deployment,
    submit_deployment,
)
from tests.support.node.messaging import LocalSite, Sender

pytestmark = pytest.mark.ci

across = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


def mounting(src: str = "data") -> dict[str, Any]:
    volume = {"type": "local", "src": src, "mount_destination": "/data"}
    return {"allocations": {"one": factories.make_allocation("service", volume=[volume])}}


def sent(there: FakeProvider) -> str:
    return str(there.committed["Ensemble"]["V1"]["allocations"]["one"]["volume"][0]["src"])


@pytest.fixture
def stored(here: LocalSite, there: FakeProvider) -> str:
    """The name of the root's volume `data` at the provider."""
    return append_person_key("data", derive_person_key(here.root.did, there.other.did))


@given(st.from_regex(VOLUME_NAME, fullmatch=True), st.from_regex(VOLUME_NAME, fullmatch=True))
def test_volume_names_with_a_person_key_are_valid_and_distinct(one: str, other: str) -> None:
    key = derive_person_key("did:key:ann", "did:key:site")
    assert VOLUME_NAME.fullmatch(append_person_key(one.ljust(128, "x"), key))
    assert split_person_key(append_person_key(one, key))[1] == key
    assert (append_person_key(one, key) == append_person_key(other, key)) is (one == other)


@across
def test_path_into_the_site_folder_resolves_to_the_users_own_volume(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    start_remote_deployment(
        here, there, **mounting(f"/srv/dms/work/volumes/{derive_keeper_folder(here.node.identity.did)}/data")
    )
    assert sent(there) == stored


@across
@pytest.mark.parametrize("in_folder", [False, True])
def test_stored_volume_name_of_another_person_resolves_to_the_users_own(
    here: LocalSite, there: FakeProvider, stored: str, in_folder: bool
) -> None:
    theirs = append_person_key("data", derive_person_key(here.person.did, there.other.did))
    folder = f"/srv/dms/work/volumes/{derive_keeper_folder(here.node.identity.did)}/./" if in_folder else ""
    start_remote_deployment(here, there, **mounting(folder + theirs))
    assert split_person_key(sent(there)) == (theirs, split_person_key(stored)[1])


@across
def test_a_path_does_not_mount_a_volume_that_several_people_used(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    start_remote_deployment(here, there, **mounting())
    offer_capacity(here)
    Volume.objects.update(stored_as="data", disputed=True)
    path = f"/srv/dms/work/volumes/{derive_keeper_folder(here.node.identity.did)}/data"
    for spec in ({}, {"peer": there.peer_id}):
        with pytest.raises(Refusal, match="is a path of the host"):
            submit_deployment(here, **mounting(path), metadata={"name": "refused"}, spec=spec)
    Volume.objects.update(disputed=False)
    start_remote_deployment(here, there, **mounting(path), metadata={"name": "next"})
    assert sent(there) == "data"


@across
def test_next_commit_lists_the_volume_that_must_already_exist(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    start_remote_deployment(here, there, **mounting())
    assert there.committed["Volumes"] == {}
    offer_capacity(here)
    start_remote_deployment(here, there, **mounting(), metadata={"name": "next"})
    assert there.committed["Volumes"] == {there.peer_id: [stored]}


@across
def test_remote_volume_in_use_is_not_deleted(here: LocalSite, there: FakeProvider, stored: str) -> None:
    start_remote_deployment(here, there, **mounting())
    with pytest.raises(Refusal, match="is mounted by"):
        delete_volume(Volume.objects.get())


@across
def test_work_with_a_volume_on_a_silent_provider_is_not_placed_elsewhere(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    start_remote_deployment(here, there, **mounting())
    offer_capacity(here)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    refused = submit_deployment(here, **mounting(), metadata={"name": "refused"})
    collect_bids(refused)
    assert again(refused).status == "Failed" and "its volumes are on the machine" in refused.reason
    tree = mounting() | {"nodes": {"n": {"allocations": ["one"]}}}
    waiting = factories.submit_ensemble(here.node, here.root, tree, name="waiting", queue=True)
    deployment_advance(waiting.pk)
    collect_bids(waiting)
    assert again(waiting).queued_at is not None and not waiting.allocations.exists()


@across
def test_redeploy_leaves_a_lost_provider_and_reports_the_volume_left_behind(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    deployment = start_remote_deployment(here, there, **mounting(), spec={"failure_recovery": "redeploy"})
    offer_capacity(here)
    simulate_silence(timedelta(seconds=NUMBERS.part_lost_s + 1))
    assert deployment.allocations.get().node == here.node
    assert deployment.events.filter(text__startswith="the volume data stays behind on").count() == 1


def _of_another(here: LocalSite, like: Deployment) -> Deployment:
    return factories.submit_ensemble(here.node, here.person, like.ensemble, name="another")


@across
def test_legacy_volume_belongs_to_the_only_person_who_ran_work_there(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    start_remote_deployment(here, there)
    sync_remote_volumes(
        there.other.did, [StoredVolume(peer=there.peer_id, name="data")], timezone.now(), whole=True
    )
    offer_capacity(here)
    start_remote_deployment(here, there, **mounting(), metadata={"name": "next"})
    assert sent(there) == "data"


@across
def test_providers_volume_list_restores_rows_missing_from_a_backup(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    theirs = start_remote_deployment(here, there, **mounting("other"))
    Part.objects.create(deployment=_of_another(here, theirs), site=there.other.did, epoch=1)
    listed = [StoredVolume(peer=there.peer_id, name=name, used_bytes=7) for name in (stored, "before")]
    sync_remote_volumes(there.other.did, listed, timezone.now(), whole=True)
    found = {row.name: (row.owner, row.used_bytes, bool(row.missing_at)) for row in Volume.objects.all()}
    assert found == {"data": (here.root, 7, False), "before": (None, 7, False), "other": (here.root, 0, True)}
    told = submit_deployment(here, **mounting("before"), metadata={"name": "next"}).events.get(
        data__has_key="volume"
    )
    assert "an administrator can give it to you" in told.text


@across
def test_volume_list_from_before_the_start_marks_no_volume_missing(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    asked_at = timezone.now()
    start_remote_deployment(here, there, **mounting())
    sync_remote_volumes(there.other.did, [], asked_at, whole=True)
    assert Volume.objects.get().missing_at is None


@across
def test_assigned_remote_volume_keeps_its_name_at_the_provider(
    here: LocalSite, there: FakeProvider, stored: str
) -> None:
    node = start_remote_deployment(here, there, **mounting()).allocations.get().node
    with pytest.raises(Refusal, match="has another volume called data"):
        assign_remote_volume(node, "data", here.root, "data")
    with pytest.raises(Refusal, match="mounts the volume"):
        assign_remote_volume(node, stored, here.person, "data")
    assign_remote_volume(node, "data", here.root, "older")
    start_remote_deployment(here, there, **mounting("older"), metadata={"name": "next"})
    assert sent(there) == "data" and Deployment.objects.count() == 2


@pytest.mark.django_db
def test_a_provider_refuses_a_commit_without_the_volume_of_that_site() -> None:
    node, site, other = factories.make_node(), factories.make_owner("site"), factories.make_owner("other")
    record_volume_mount(
        node, owner=site, folder=derive_keeper_folder(site.did), name="data", now=timezone.now()
    )
    require_hosted_volumes(site, {node.peer_id: ["data"]})
    with pytest.raises(Refusal, match="volumes delete data"):
        require_hosted_volumes(other, {node.peer_id: ["data"]})


@across
def test_a_site_lists_browses_and_deletes_only_its_own_volumes(here: LocalSite) -> None:
    site, other = (ensure_peer_identity(Sender().did) for _ in range(2))
    for owner in (site, other, here.person):
        grant_capabilities(here.node.identity, owner.did, ["/dms/deployment"], timedelta(days=1))
        record_volume_mount(
            here.node,
            owner=owner,
            folder=derive_keeper_folder(owner.did),
            name=f"v{owner.pk}",
            now=timezone.now(),
        )

    def ask(path: str, **payload: Any) -> dict[str, Any]:
        return invoke(identity=site, path=path, payload=payload, source="peer", node=here.node).wire()

    assert [one["Name"] for one in ask(messages.LIST)["Volumes"]] == [f"v{site.pk}"]
    for path, more in (
        (messages.FILES, {"Files": "look", "Command": ["/"]}),
        (messages.DELETE, {}),
    ):
        for owner in (other, here.person):
            with pytest.raises(Refusal) as refusal:
                ask(path, Peer=here.node.peer_id, Name=f"v{owner.pk}", **more)
            assert refusal.value.code == "not_found"
        ask(path, Peer=here.node.peer_id, Name=f"v{site.pk}", **more)
    assert [row.owner for row in Volume.objects.filter(delete_wanted=True)] == [site]


@across
def test_a_site_clears_only_the_unused_cache_of_the_person_that_it_names(here: LocalSite) -> None:
    site, other = (ensure_peer_identity(Sender().did) for _ in range(2))
    grant_capabilities(here.node.identity, site.did, ["/dms/deployment"], timedelta(days=1))
    folders = {}
    for owner, key in ((site, "a" * 16), (site, "b" * 16), (other, "a" * 16)):
        folders[owner, key[0]] = folder = derive_keeper_folder(f"{owner.did}#{key}")
        record_cache_use(here.node, owner=owner, folder=folder, allocation_id="job", now=timezone.now())
    request = {"Peer": here.node.peer_id, "Name": f".job-cache.{'a' * 16}"}
    clear = partial(
        invoke, identity=site, path=messages.DELETE, payload=request, source="peer", node=here.node
    )

    with pytest.raises(Refusal, match="is mounted"):
        clear()
    Volume.objects.update(charges={})
    clear()

    assert [row.folder for row in Volume.objects.filter(delete_wanted=True)] == [folders[site, "a"]]
