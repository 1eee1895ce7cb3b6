"""Teams: members see what is shared with them and act on it as their role there says; strangers get 404."""

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from capabilities.models import Organisation, TeamMembership
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.models import Deployment
from deployments.selectors import allocations_visible_to, visible_to
from dmsweb.accounts.invitation.services import invite_person
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import create_user
from dmsweb.sockets.live import filter_allowed_groups
from node.actors import invocation

pytestmark = pytest.mark.ci

SHUTDOWN = "/dms/node/deployment/shutdown"
STATUS = "/dms/node/deployment/status"


def ask(identity, path, **payload):
    return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()


@pytest.fixture
def lab(people):
    """bob owns the organisation; charlie is in its team as a viewer, dora in none of its teams."""
    create_user("dora")
    alice, bob = people.identity("alice"), people.identity("bob")
    ask(alice, "/dms/organisation/new", Name="lab")
    ask(alice, "/dms/organisation/member", Organisation="lab", User="bob", Level="owner")
    ask(alice, "/dms/organisation/member", Organisation="lab", User="alice", Level="")
    ask(bob, "/dms/team/new", Name="lab/vision")
    for name in ("charlie", "dora"):
        ask(bob, "/dms/organisation/member", Organisation="lab", User=name)
    ask(bob, "/dms/team/member", Team="lab/vision", User="bob", Role="deployer")
    ask(bob, "/dms/team/member", Team="lab/vision", User="charlie", Role="viewer")
    return people


def shared(people):
    deployment = people.deploy("bob")
    ask(people.identity("bob"), "/dms/node/deployment/team", ID=deployment.pk, Team="lab/vision")
    deployment.refresh_from_db()
    return deployment


def test_team_members_access_a_shared_deployment_according_to_their_team_role(lab):
    deployment = shared(lab)
    charlie = lab.identity("charlie")
    assert ask(charlie, STATUS, ID=deployment.pk)["Status"]
    assert deployment in visible_to(charlie)
    page = lab.client("charlie").get(f"/deployments/{deployment.pk}/")
    assert page.status_code == 200
    assert b"team lab/vision" in page.content
    assert b"stop-dialog" not in page.content
    with pytest.raises(Refusal) as caught:
        ask(charlie, SHUTDOWN, ID=deployment.pk)
    assert (caught.value.status, caught.value.members["capability"]) == (403, SHUTDOWN)
    assert "viewer" in caught.value.detail
    ask(lab.identity("bob"), "/dms/team/member", Team="lab/vision", User="charlie", Role="deployer")
    assert b"stop-dialog" in lab.client("charlie").get(f"/deployments/{deployment.pk}/").content
    ask(charlie, SHUTDOWN, ID=deployment.pk)
    deployment.refresh_from_db()
    assert deployment.stopping or deployment.status in {"ShuttingDown", "Completed"}


def test_team_invitation_is_valid_only_while_its_creator_manages_the_team(lab):
    bob = lab.identity("bob")
    links = [invite_person(by=bob, role="viewer", team="lab/vision")[1] for _ in range(2)]
    form = {"name": "eve", "password": "correct horse battery"}
    assert Client().post(links[0], form).status_code == 302
    assert TeamMembership.objects.filter(team__name="vision", identity__name="eve").exists()
    ask(lab.identity("alice"), "/dms/organisation/member", Organisation="lab", User="charlie", Level="owner")
    ask(bob, "/dms/organisation/member", Organisation="lab", User="bob", Level="member")
    answer = Client().post(links[1], form | {"name": "mallory"})
    assert (answer.status_code, b"no longer manages lab" in answer.content) == (403, True)
    assert not User.objects.filter(username="mallory").exists()


def test_non_members_and_former_members_get_404(lab):
    from capabilities.services import ensure_user_identity

    deployment = shared(lab)
    dora = ensure_user_identity(User.objects.get(username="dora"))
    for identity in (dora,):
        with pytest.raises(Refusal) as caught:
            ask(identity, STATUS, ID=deployment.pk)
        assert caught.value.status == 404
    charlie = lab.identity("charlie")
    ask(charlie, "/dms/team/member", Team="lab/vision", User="charlie", Role="")
    assert lab.client("charlie").get(f"/deployments/{deployment.pk}/").status_code == 404
    assert deployment not in visible_to(lab.identity("charlie"))


def test_team_membership_grants_nothing_beyond_the_site_role(lab):
    deployment = shared(lab)
    ask(lab.identity("bob"), "/dms/team/member", Team="lab/vision", User="charlie", Role="deployer")
    assign_role(lab.charlie, "viewer")
    with pytest.raises(Refusal) as caught:
        ask(lab.identity("charlie"), SHUTDOWN, ID=deployment.pk)
    assert caught.value.members["capability"] == SHUTDOWN


def test_only_the_owner_can_share_and_deleting_the_team_ends_the_share(lab):
    deployment = shared(lab)
    ask(lab.identity("bob"), "/dms/team/member", Team="lab/vision", User="charlie", Role="deployer")
    with pytest.raises(Refusal, match="only they"):
        ask(lab.identity("charlie"), "/dms/node/deployment/team", ID=deployment.pk)
    with pytest.raises(Refusal, match="not found"):
        ask(lab.identity("bob"), "/dms/node/deployment/team", ID=deployment.pk, Team="other/team")
    ask(lab.identity("bob"), "/dms/team/remove", Name="lab/vision")
    deployment.refresh_from_db()
    assert deployment.team is None
    assert deployment not in visible_to(lab.identity("charlie"))
    assert Deployment.objects.filter(owner=lab.identity("bob")).exists()


def test_only_its_managers_can_change_an_organisation(lab):
    bob, charlie = lab.identity("bob"), lab.identity("charlie")
    for path, payload in (
        ("/dms/team/new", {"Name": "lab/mine"}),
        ("/dms/team/member", {"Team": "lab/vision", "User": "charlie", "Role": "deployer"}),
        ("/dms/organisation/member", {"Organisation": "lab", "User": "charlie", "Level": "owner"}),
        ("/dms/organisation/remove", {"Name": "lab"}),
    ):
        with pytest.raises(Refusal) as caught:
            ask(charlie, path, **payload)
        assert (caught.value.status, "bob" in caught.value.hint) == (403, True), path
    ask(bob, "/dms/organisation/member", Organisation="lab", User="charlie", Level="admin")
    ask(charlie, "/dms/team/new", Name="lab/mine")
    with pytest.raises(Refusal):
        ask(charlie, "/dms/organisation/member", Organisation="lab", User="charlie", Level="owner")
    with pytest.raises(Refusal) as caught:
        ask(bob, "/dms/organisation/member", Organisation="lab", User="bob", Level="")
    assert caught.value.code == "last_owner"
    with pytest.raises(Refusal) as caught:
        ask(bob, "/dms/team/member", Team="lab/vision", User="alice", Role="viewer")
    assert caught.value.code == "not_a_member"
    with pytest.raises(Refusal) as caught:
        ask(bob, "/dms/organisation/new", Name="another")
    assert caught.value.members["capability"] == "/dms/organisation/new"


def test_leaving_an_organisation_removes_its_team_memberships(lab):
    ask(lab.identity("bob"), "/dms/organisation/member", Organisation="lab", User="charlie", Level="")
    assert not TeamMembership.objects.filter(identity=lab.identity("charlie")).exists()
    assert ask(lab.identity("charlie"), "/dms/team/list")["Organisations"] == []


def test_team_deployments_add_no_queries_to_lists(lab):
    for _ in range(3):
        shared(lab)
    charlie = lab.client("charlie")
    charlie.get("/deployments/")
    with CaptureQueriesContext(connection) as few:
        charlie.get("/deployments/")
    for _ in range(4):
        shared(lab)
    with CaptureQueriesContext(connection) as many:
        page = charlie.get("/deployments/")
    assert len(many) == len(few)
    assert page.content.count(b'id="row-') == 7
    assert len(set(visible_to(lab.identity("charlie")))) == visible_to(lab.identity("charlie")).count() == 7
    assert not allocations_visible_to(lab.identity("charlie")).exists()


def test_only_team_members_can_subscribe_to_live_updates_of_the_team(lab):
    team = TeamMembership.objects.filter(identity=lab.identity("charlie")).get().team_id
    group = f"team.{team}"
    assert filter_allowed_groups(lab.identity("charlie"), [group]) == [group]
    assert filter_allowed_groups(lab.identity("alice"), [group]) == []


def test_teams_page_shows_and_changes_teams(lab):
    page = lab.client("bob").get("/teams/")
    assert page.status_code == 200
    assert b"lab/vision" in page.content
    assert b"<select" not in lab.client("charlie").get("/teams/").content
    form = {"do": "/dms/team/member", "name": "lab/vision", "user": "dora", "place": "viewer"}
    assert lab.client("bob").post("/people/do/", form)["Location"] == "/teams/"
    assert TeamMembership.objects.filter(identity__name="dora").exists()
    assert b"viewer:</span> charlie, dora<" in lab.client("bob").get("/teams/").content
    lab.client("bob").post("/people/do/", {"do": "/dms/team/new", "organisation": "lab", "name": "sound"})
    assert Organisation.objects.get().teams.count() == 2
    deployment = lab.deploy("bob")
    lab.client("bob").post(f"/deployments/{deployment.pk}/share/", {"with": "lab/vision", "level": "use"})
    deployment.refresh_from_db()
    assert str(deployment.team) == "lab/vision"


def test_unauthorized_member_changes_do_not_reveal_which_accounts_exist(lab):
    charlie = lab.identity("charlie")
    for path, which in (
        ("organisation", "lab"),
        ("team", "lab/vision"),
        ("organisation", "no"),
        ("team", "no"),
    ):
        told = set()
        for name in ("alice", "nobody"):
            with pytest.raises(Refusal) as caught:
                ask(charlie, f"/dms/{path}/member", **{path.capitalize(): which, "User": name})
            told.add((caught.value.code, caught.value.detail))
        assert len(told) == 1
    ask(charlie, "/dms/team/member", Team="lab/vision", User="charlie", Role="")
    assert not TeamMembership.objects.filter(identity=charlie).exists()


def test_users_request_to_join_open_organisations_and_owners_decide(lab):
    charlie, bob = lab.identity("charlie"), lab.identity("bob")
    dora = ensure_user_identity(User.objects.get(username="dora"))
    ask(charlie, "/dms/organisation/member", Organisation="lab", User="charlie", Level="")
    with pytest.raises(Refusal) as hidden:
        ask(charlie, "/dms/organisation/join", Name="lab")
    assert hidden.value.status == 404
    with pytest.raises(Refusal, match="only an owner or admin"):
        ask(dora, "/dms/organisation/open", Name="lab")
    ask(bob, "/dms/organisation/open", Name="lab")
    assert ask(charlie, "/dms/team/list") == {"Organisations": [], "Open": [{"Name": "lab", "Asked": False}]}
    asked = lab.client("charlie").post(
        "/people/do/", {"do": "/dms/organisation/join", "name": "lab"}, follow=True
    )
    assert b"You have asked to join" in asked.content
    assert b"charlie asks to join lab" in lab.client("bob").get("/").content
    assert b"Let charlie join lab" in lab.client("bob").get("/teams/").content
    assert ask(dora, "/dms/team/list")["Organisations"][0]["Asks"] == []
    answer = {"do": "/dms/organisation/member", "name": "lab", "user": "charlie"}
    lab.client("bob").post("/people/do/", answer | {"place": ""})
    assert ask(charlie, "/dms/team/list")["Open"] == [{"Name": "lab", "Asked": False}]
    ask(charlie, "/dms/organisation/join", Name="lab")
    lab.client("bob").post("/people/do/", answer | {"place": "member"})
    (found,) = ask(charlie, "/dms/team/list")["Organisations"]
    assert (found["Level"], found["Asks"]) == ("member", [])
    with pytest.raises(Refusal, match="a member of lab already"):
        ask(charlie, "/dms/organisation/join", Name="lab")
