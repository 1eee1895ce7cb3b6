"""The owner of a deployment shares it with a person, who may then do what the chosen level includes."""

from functools import partial
from types import SimpleNamespace

import pytest

from capabilities.rules.refusal import Refusal
from deployments.selectors import allocations_visible_to, visible_to
from dmsweb.sockets.live import filter_allowed_groups
from node.actors import invocation
from node.pages import live

pytestmark = pytest.mark.ci

SHARE = "/dms/node/deployment/share"
SHUTDOWN = "/dms/node/deployment/shutdown"


def ask(identity, path, **payload):
    return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()


@pytest.fixture
def shared(people):
    """Return a function that shares bob's deployment with charlie at a level."""
    deployment = people.deploy("bob")

    def at(level, name="charlie"):
        ask(people.identity("bob"), SHARE, ID=deployment.pk, With=name, Level=level)
        deployment.refresh_from_db()
        return deployment

    return at


def test_each_share_level_grants_its_documented_actions(people, shared):
    for level, can_exec, can_stop in (("see", False, False), ("use", True, False), ("manage", True, True)):
        deployment = shared(level)
        charlie = people.identity("charlie")
        page = people.client("charlie").get(f"/deployments/{deployment.pk}/")
        assert page.status_code == 200
        assert (b"stop-dialog" in page.content) is can_stop
        assert b"share-dialog" not in page.content
        assert filter_allowed_groups(charlie, [f"deployment.{deployment.pk}"])
        try:
            ask(charlie, "/dms/node/allocation/exec", EnsembleID=deployment.pk, Command=["true"])
        except Refusal as refusal:
            assert (refusal.code == "not_authorized") is not can_exec
    ask(people.identity("charlie"), SHUTDOWN, ID=deployment.pk)


def test_share_change_notifies_the_pages_of_both_users_once(
    people, shared, monkeypatch, django_capture_on_commit_callbacks
):
    for level in ("see", None):
        groups = []
        monkeypatch.setattr(live, "_get_publisher", partial(SimpleNamespace, announce=groups.extend))
        with django_capture_on_commit_callbacks(execute=True):
            deployment = shared(level)
        told = (f"deployment.{deployment.pk}", f"identity.{people.identity('charlie').pk}")
        assert [groups.count(group) for group in told] == [1, 1]


def test_permission_error_names_the_share_level(people, shared):
    deployment = shared("see")
    with pytest.raises(Refusal, match="charlie may only see it"):
        ask(people.identity("charlie"), SHUTDOWN, ID=deployment.pk)
    with pytest.raises(Refusal, match="only they or an administrator may share it"):
        shared("manage")
        ask(people.identity("charlie"), SHARE, ID=deployment.pk, With="alice", Level="see")


def test_unsharing_ends_access(people, shared):
    deployment = shared("manage")
    charlie = people.identity("charlie")
    assert deployment in visible_to(charlie)
    assert deployment.with_people
    shared(None)
    charlie = people.identity("charlie")
    assert deployment not in visible_to(charlie)
    assert not allocations_visible_to(charlie).filter(deployment=deployment).exists()
    assert not deployment.with_people
    with pytest.raises(Refusal, match="is not shared with charlie"):
        shared(None)


def test_sharing_with_an_unknown_user_or_the_owner_is_refused(people, shared):
    with pytest.raises(Refusal, match="nobody called 'nadia'"):
        shared("see", "nadia")
    with pytest.raises(Refusal, match="who owns it"):
        shared("see", "bob")


def test_page_can_share_and_unshare(people, shared):
    deployment = shared("see")
    client, where = people.client("bob"), f"/deployments/{deployment.pk}/"
    page = client.get(where)
    assert b"Stop sharing with charlie" in page.content
    assert page.content.count(b'name="level"') == 3
    client.post(f"{where}share/", {"with": "alice", "level": "use"})
    assert b"may use it" in client.get(where).content
    client.post(f"{where}share/", {"with": "charlie"})
    assert b"Stop sharing with charlie" not in client.get(where).content


def test_team_share_is_limited_to_its_level(people, shared):
    alice, bob = people.identity("alice"), people.identity("bob")
    ask(alice, "/dms/organisation/new", Name="lab")
    ask(alice, "/dms/team/new", Name="lab/vision")
    for name in ("bob", "charlie"):
        ask(alice, "/dms/organisation/member", Organisation="lab", User=name)
        ask(alice, "/dms/team/member", Team="lab/vision", User=name, Role="deployer")
    deployment = shared("see", "lab/vision")
    with pytest.raises(Refusal, match="the team may only see it"):
        ask(people.identity("charlie"), SHUTDOWN, ID=deployment.pk)
    assert ask(bob, SHARE, ID=deployment.pk)["Shared"] == [
        {"Name": "lab/vision", "Level": "see", "Team": True}
    ]
    shared("manage", "lab/vision")
    ask(people.identity("charlie"), SHUTDOWN, ID=deployment.pk)


@pytest.mark.parametrize("role", ["viewer", "deployer"])
def test_a_recipient_leaves_a_share(people, shared, role):
    ask(people.identity("alice"), "/dms/user/role", Name="charlie", Role=role)
    deployment = shared("see")
    left = ask(people.identity("charlie"), f"{SHARE}/leave", ID=deployment.name)
    assert left == {"ID": deployment.pk, "Name": f"bob/{deployment.name}"}
    assert deployment not in visible_to(people.identity("charlie"))
    assert ask(people.identity("bob"), SHARE, ID=deployment.pk)["Shared"] == []
    assert deployment.events.filter(text="no longer shared with charlie, by charlie").exists()


def test_only_a_recipient_can_leave(people, shared):
    deployment = shared("see")
    for name in ("alice", "bob"):
        with pytest.raises(Refusal, match=f"is not shared with {name}"):
            ask(people.identity(name), f"{SHARE}/leave", ID=deployment.pk)
    assert deployment in visible_to(people.identity("charlie"))


def test_recipient_can_leave_a_share_from_the_page(people, shared):
    where = f"/deployments/{shared('see').pk}/"
    assert b"leave-dialog" not in people.client("bob").get(where).content
    client = people.client("charlie")
    assert b"leave-dialog" in client.get(where).content
    assert b"is no longer shared with you" in client.post(f"{where}leave/", follow=True).content
    assert client.get(where).status_code == 404
