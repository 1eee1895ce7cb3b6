"""No page is the answer to a form that has changed something, so a reload repeats nothing."""

from typing import Any

import pytest
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.test import Client
from django.urls import path

from capabilities.models import AuditEntry
from deployments.models import Hook
from dmsweb.accounts.models import ApiToken, PersonInvitation, User
from node.models import Invitation
from node.outside import OUTSIDE

pytestmark = pytest.mark.ci
FORM = {"csrfmiddlewaretoken": "x"}


def any_view(request: HttpRequest) -> HttpResponse:
    """Stand for each view that knows nothing of reloads."""
    if "name" in request.POST:
        User.objects.create(username=request.POST["name"])
    return HttpResponse(f"answer to {request.method}", status=int(request.POST.get("status", 200)))


def echo_query(request: HttpRequest) -> HttpResponse:
    return HttpResponse(f"{request.GET.urlencode()} {request.get_full_path()}")


urlpatterns = [path("any/", any_view), path("query/", echo_query)]


@pytest.fixture
def can_invite(monkeypatch: pytest.MonkeyPatch) -> None:
    services = {"database_url": "postgresql://x", "redis_url": "redis://y", "faults": [], "warnings": []}
    monkeypatch.setattr(OUTSIDE, "shared", lambda: services)
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")


@pytest.mark.usefixtures("can_invite")
@pytest.mark.parametrize(
    ("page", "action", "fields", "model", "shown"),
    [
        ("/account/tokens/", "", {"name": "laptop"}, ApiToken, "data-copy"),
        ("/people/", "do/", {"do": "/dms/user/invite", "role": "viewer"}, PersonInvitation, "/invited/"),
        ("/peers/invite/", "", {"pool": "on"}, Invitation, "/join/"),
        ("/nodes/invite/", "", {"node": "attic"}, Invitation, "--join"),
        ("/deployments/{}/hook/", "", {"act": "new"}, Hook, "The address of the hook"),
    ],
)
def test_secret_is_shown_once_and_a_reload_returns_to_the_form(
    people: Any, page: str, action: str, fields: dict[str, str], model: Any, shown: str
) -> None:
    page, browser = page.format(people.deploy("alice").pk), people.client("alice")
    referrer = {"Referer": f"http://testserver{page}"}
    answer = browser.post(page + action, FORM | fields, headers=referrer)
    assert answer.status_code == 303
    assert shown in browser.get(answer["Location"], headers=referrer).text
    entries = AuditEntry.objects.count()
    reloaded = browser.get(answer["Location"], headers=referrer, follow=True)
    assert (reloaded.redirect_chain, reloaded.status_code) == ([(page, 303)], 200)
    assert (model.objects.count(), AuditEntry.objects.count()) == (1, entries)


@pytest.mark.urls(__name__)
def test_any_view_that_changes_something_is_answered_with_a_redirect(people: Any) -> None:
    browser = people.client("bob")
    address = browser.post("/any/?tab=1", FORM | {"name": "dora"})["Location"]
    assert b"answer to" not in b"".join(cache._cache.values())  # type: ignore[attr-defined]
    for stranger in (Client(), people.client("charlie")):
        assert stranger.get(address, follow=True).text == "answer to GET"
    page = browser.get(address)
    assert (page.text, "no-store" in page["Cache-Control"]) == ("answer to POST", True)
    assert browser.get(address, headers={"Referer": "http://other.example/x"})["Location"] == "/any/?tab=1"


@pytest.mark.urls(__name__)
@pytest.mark.parametrize("fields", [{}, {"name": "dora", "status": "422"}], ids=["preview", "refusal"])
def test_preview_and_refused_form_are_answered_directly(people: Any, fields: dict[str, str]) -> None:
    assert people.client("bob").post("/any/", FORM | fields).text == "answer to POST"


@pytest.mark.urls(__name__)
def test_form_on_a_stored_page_hands_no_ticket_to_its_view(people: Any) -> None:
    answer = people.client("bob").post("/query/?q=crop&shown=used", FORM)
    assert answer.text == "q=crop /query/?q=crop"
