"""The page of people: for who may see accounts; it offers and does what the person may."""

import pytest

from capabilities.people.models import Membership, Organisation, Team, TeamMembership
from deployments.quotas.services import set_quota
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import assign_role, get_role, get_role_name, save_role
from dmsweb.accounts.services import list_accounts

pytestmark = pytest.mark.ci


def test_people_page_requires_the_user_list_capability(people):
    refused = people.client("bob").get("/people/")
    assert refused.status_code == 403
    assert b"/dms/user/list" in refused.content
    assert b'href="/people/"' not in people.client("bob").get("/").content
    page = people.client("alice").get("/people/")
    assert page.status_code == 200
    assert b"Disable" in page.content
    assert b'href="/people/"' in page.content
    assert b"style=" not in page.content


def test_quota_limits_are_shown_as_text(people):
    set_quota(None, {"gpus": 1, "deployments": 3})
    set_quota(people.identity("bob"), {"cpu_centicores": 400, "gpus": -1})
    bob = next(row for row in list_accounts() if row["name"] == "bob")
    assert (bob["limits"], bob["last_login"]) == (["3 deployments", "4 cores"], None)
    assert b"3 deployments, 4 cores" in people.client("alice").get("/people/").content


def test_an_account_names_its_teams_or_else_its_organisation(people):
    lab = Organisation.objects.create(name="lab")
    vision = Team.objects.create(organisation=lab, name="vision")
    for name in ("alice", "bob"):
        Membership.objects.create(organisation=lab, identity=people.identity(name))
    TeamMembership.objects.create(team=vision, identity=people.identity("bob"), role=get_role("viewer"))
    teams = {row["name"]: row["teams"] for row in list_accounts()}
    assert (teams["alice"], teams["bob"], teams["charlie"]) == (["lab"], ["lab/vision"], [])


def test_form_assigns_roles_and_explains_refusals(people):
    client = people.client("alice")
    client.post("/people/do/", {"do": "/dms/user/role", "name": "bob", "role": "viewer"})
    assert get_role_name(people.identity("bob")) == "viewer"
    client.post("/people/do/", {"do": "/dms/user/add", "name": "dora", "role": "viewer"})
    assert User.objects.filter(username="dora").exists()
    answer = client.post("/people/do/", {"do": "/dms/user/disable", "name": "alice"}, follow=True)
    assert b"only administrator left" in answer.content
    answer = client.post("/people/do/", {"do": "/dms/node/drain"}, follow=True)
    assert b"cannot invoke" in answer.content
    client.post("/people/do/", {"do": "/dms/role/set", "name": "mine", "capabilities": "/dms/a\r\n/dms/b"})
    assert b"/dms/b" in client.get("/people/").content


def test_read_only_viewer_is_offered_no_account_actions(people):
    save_role("reader", ["/dms/user/list", "/dms/role/list"])
    assign_role(people.bob, "reader")
    client = people.client("bob")
    page = client.get("/people/").content
    assert b"Disable" not in page
    assert b"New account" not in page
    assert b"<select" not in page
    answer = client.post("/people/do/", {"do": "/dms/user/disable", "name": "charlie"}, follow=True)
    assert b"/dms/user/disable" in answer.content
    people.charlie.refresh_from_db()
    assert people.charlie.is_active


def test_onboarding_page_names_the_missing_capability(people):
    answer = people.client("bob").get(f"/nodes/{people.node.pk}/onboard/")
    assert answer.status_code == 403
    assert b"/dms/node/onboarding/onboard" in answer.content


def test_page_and_invitation_link_work_without_permission_to_see_roles(people):
    save_role("staff", ["/dms/user"])
    assign_role(people.bob, "staff")
    client = people.client("bob")
    page = client.get("/people/")
    assert page.status_code == 200
    assert b"Accounts</h2>" in page.content
    assert b"Roles</h2>" not in page.content
    assert b"<option>staff</option>" in page.content
    made = client.post("/people/do/", {"do": "/dms/user/invite", "role": "staff"})
    assert b"/invited/" in made.content


def test_user_who_may_only_invite_sees_the_link_but_no_accounts(people):
    save_role("greeter", ["/dms/user/invite"])
    assign_role(people.bob, "greeter")
    made = people.client("bob").post("/people/do/", {"do": "/dms/user/invite", "role": "greeter"})
    assert made.status_code == 200
    assert b"/invited/" in made.content
    assert b"Accounts</h2>" not in made.content
