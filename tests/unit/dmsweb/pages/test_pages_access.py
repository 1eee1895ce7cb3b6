"""Who may open what: nobody without logging in, strangers get 404, what is not allowed is not offered."""

import pytest
from django.test import Client

from capabilities.models import AuditEntry, Token
from deployments.models import Deployment
from dmsweb.accounts.roles import assign_role, save_role
from dmsweb.accounts.services import create_login_link
from dmsweb.accounts.token.services import create_api_token
from node.machines.views import TAB_ICONS

pytestmark = pytest.mark.ci

PAGES = [
    "/",
    "/bar/",
    "/search/",
    "/audit/",
    "/deployments/",
    "/deployments/new/",
    "/deployments/abc/",
    "/nodes/",
    "/account/tokens/",
]


@pytest.mark.parametrize("path", PAGES)
def test_pages_redirect_anonymous_users_to_login(path, people):
    answer = Client().get(path)
    assert answer.status_code == 302
    assert answer["Location"] == f"/login/?next={path}"


@pytest.mark.parametrize(
    "path", ["/", "/bar/", "/audit/", "/deployments/", "/deployments/new/", "/nodes/", "/account/tokens/"]
)
@pytest.mark.parametrize("name", ["alice", "bob"])
def test_pages_open_with_a_security_policy_and_no_inline_code(path, name, people):
    people.deploy("bob")
    answer = people.client(name).get(path)
    assert answer.status_code == 200
    assert (
        "script-src" in answer["Content-Security-Policy"]
        or "default-src 'self'" in answer["Content-Security-Policy"]
    )
    assert b"style=" not in answer.content
    assert b"onclick" not in answer.content


def test_deployment_pages_give_404_to_other_users(people):
    deployment = people.deploy("bob")
    path = f"/deployments/{deployment.pk}/"
    assert people.client("bob").get(path).status_code == 200
    assert people.client("alice").get(path).status_code == 200
    assert people.client("charlie").get(path).status_code == 404
    assert people.client("charlie").post(f"{path}shutdown/").status_code == 404
    assert people.client("charlie").get(f"/deployments/new/?again={deployment.pk}").status_code == 404
    deployment.refresh_from_db()
    assert not deployment.stopping


def test_lists_hide_deployments_of_other_users(people):
    people.deploy("bob")
    for path in ("/", "/deployments/", *(f"/nodes/{people.node.pk}/?tab={tab}" for tab in TAB_ICONS)):
        assert b"of-bob" not in people.client("charlie").get(path).content
    assert b"of-bob" in people.client("bob").get("/deployments/").content


def test_navigation_shows_only_permitted_pages(people):
    assert b'href="/settings/"' not in people.client("bob").get("/").content
    assert b'href="/audit/"' not in people.client("bob").get("/").content
    assert b'href="/settings/"' in people.client("alice").get("/").content
    assert b'href="/admin/"' in people.client("alice").get("/settings/").content
    assert b'href="/audit/"' in people.client("alice").get("/").content


@pytest.mark.parametrize(
    ("path", "entry"), [("/images/", "/volumes/"), ("/teams/", "/people/"), ("/jobs/", "/nodes/")]
)
def test_navigation_highlights_the_current_page_and_its_section(people, path, entry):
    page = people.client("alice").get(path).text
    assert f'href="{entry}" aria-current="true"' in page
    assert f'href="{path}" aria-current="page"' in page


def test_onboarding_is_offered_to_the_owner_only(people):
    path = f"/nodes/{people.node.pk}/"
    assert b"Change the offer" in people.client("alice").get(path).content
    assert b"Change the offer" not in people.client("bob").get(path).content
    assert people.client("bob").get(f"{path}onboard/").status_code == 403
    assert people.client("bob").post(f"{path}offboard/").status_code == 302
    people.node.refresh_from_db()
    assert people.node.onboarding
    assert AuditEntry.objects.filter(outcome="refused", path="/dms/node/onboarding/offboard").exists()


def test_deploying_is_offered_only_with_the_capability(people):
    Token.objects.filter(subject=people.identity("charlie").did).delete()
    client = people.client("charlie")
    page = client.get("/deployments/new/").content
    assert b"Your account may not deploy" in page
    assert client.post("/deployments/new/", {"source": "version: V1"}).status_code == 403
    assert not Deployment.objects.exists()


def test_deployment_pages_require_the_same_capabilities_as_rest(people):
    deployment = people.deploy("bob")
    save_role("machines", ["/dms/node/hardware"])
    assign_role(people.bob, "machines")
    client = people.client("bob")
    pages = {
        "/deployments/": b"/dms/node/deployment/list",
        "/jobs/": b"/dms/node/deployment/list",
        f"/deployments/{deployment.pk}/": b"/dms/node/deployment/info",
        f"/deployments/{deployment.pk}/stats/": b"/dms/node/allocation/stats",
    }
    for path, missing in pages.items():
        answer = client.get(path)
        assert answer.status_code == 403, path
        assert missing in answer.content
    overview = client.get("/")
    assert overview.status_code == 200
    assert b"of-bob" not in overview.content
    assert b'href="/deployments/"' not in overview.content
    save_role("machines", ["/dms/node/deployment/info"])
    page = client.get(f"/deployments/{deployment.pk}/")
    assert page.status_code == 200
    assert b"/usage/" not in page.content and b"stats." not in page.content
    assert client.get(f"/deployments/{deployment.pk}/usage/").status_code == 403


def test_action_urls_accept_only_post(people):
    deployment = people.deploy("bob")
    client = people.client("bob")
    opened = client.get(f"/deployments/{deployment.pk}/shutdown/")
    assert opened.status_code == 405 and b"This address belongs to a button" in opened.content
    assert client.post("/deployments/").status_code == 405
    assert client.get(f"/nodes/{people.node.pk}/offboard/").status_code == 405


def test_post_without_csrf_token_is_refused(people):
    client = Client(enforce_csrf_checks=True)
    client.force_login(people.bob)
    deployment = people.deploy("bob")
    assert client.post(f"/deployments/{deployment.pk}/shutdown/").status_code == 403


def test_login_accepts_the_right_password_and_refuses_a_wrong_one(people):
    client = Client()
    assert client.get("/login/").status_code == 200
    wrong = client.post("/login/", {"login": "bob", "password": "no"})
    assert wrong.status_code == 200
    assert b'role="alert"' in wrong.content
    right = client.post("/login/?next=/nodes/", {"login": "bob", "password": "correct horse battery"})
    assert right.status_code == 302
    assert client.get("/").status_code == 200


def test_login_link_works_once_and_only_by_post(people):
    path = create_login_link(people.bob)
    assert Client().get(path).status_code == 200
    client = Client()
    assert client.post(path)["Location"] == "/"
    assert client.get("/").status_code == 200
    again = Client().post(path)
    assert again.status_code == 403
    assert b"has been used" in again.content


def test_a_token_is_shown_once_and_revoked_by_its_owner_only(people):
    client = people.client("bob")
    made = client.post("/account/tokens/", {"name": "laptop"})
    text = made.context["made"]
    assert text
    assert text.encode() in made.content
    listed = client.get("/account/tokens/")
    assert text.encode() not in listed.content
    assert b"laptop" in listed.content
    key = listed.context["tokens"][0].token_key
    people.client("charlie").post(f"/account/tokens/{key}/revoke/")
    assert client.get("/account/tokens/").context["tokens"].count() == 1
    client.post(f"/account/tokens/{key}/revoke/")
    assert client.get("/account/tokens/").context["tokens"].count() == 0


def test_empty_tokens_page_shows_an_explanation(people):
    create_api_token(people.alice, "other")
    assert b"No token yet" in people.client("bob").get("/account/tokens/").content


def test_unknown_pages_are_404(people):
    for path in ("/nothing/", "/deployments/nope/", "/nodes/00000000-0000-0000-0000-000000000000/"):
        answer = people.client("bob").get(path)
        assert answer.status_code == 404
        assert b"belongs to somebody else" in answer.content
