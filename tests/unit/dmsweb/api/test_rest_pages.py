"""The browsable API: pages for browsers, JSON for programs, and nothing that the viewer may not see."""

import re
from typing import Any

import pytest
from django.test import Client

from deployments.engine.advance import deployment_advance
from deployments.models import Deployment
from dmsweb.accounts.services import create_user
from dmsweb.accounts.token.services import create_api_token
from dmsweb.middleware import POLICY
from tests.support.random_words import strip_random_words
from tests.support.web.generated_requests import block_outside_access, create_rows_of_every_kind, read_body
from tests.support.web.people import People

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]
BROWSER = {"accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"}
JAVA = "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2"


def links(page: Any) -> set[str]:
    return set(re.findall(r'href="http://testserver(/api/v1/[^"]*)"', page.text))


def test_every_page_linked_from_the_api_root_opens_with_the_security_policy(
    people: People, tmp_path: Any
) -> None:
    alice, seen, waiting = people.client("alice"), set(), {"/api/v1/"}
    with block_outside_access(tmp_path):
        keys = create_rows_of_every_kind(people).keys
        while waiting:
            page = alice.get(address := waiting.pop(), headers=BROWSER)
            seen.add(address)
            # The rows have no stored results, so their downloads are refused.
            is_download = re.search(
                r"/results/(copy/(content/)?|earlier/|newest/content/|manifest/|(checkpoint/)?chunks/|fetched/)?$",
                address,
            )
            assert page.status_code == 200 or is_download, address
            if read_body(page) and page["Content-Type"].startswith("text/html"):
                assert page["Content-Security-Policy"] == POLICY
                assert not re.search(r"<script(?![^>]* src=)|<style| style=| on\w+=", page.text), address
                waiting |= links(page) - seen if address != "/api/v1/behaviors/" else set()
    rows = {f"/api/v1/{kind}/{key}/" for kind, key in keys.items() if kind not in ("dms", "ended", "tokens")}
    assert rows - seen == set()


def test_menu_links_to_the_api_root_and_the_api_docs(people: People) -> None:
    page = people.client("bob").get("/").text
    assert 'href="/api/v1/"' in page and 'href="/api/docs/"' in page


@pytest.mark.parametrize(
    "accept", [None, "*/*", "application/json", "application/problem+json", "text/csv", JAVA]
)
def test_non_browser_clients_get_json_and_problem_documents(people: People, accept: str | None) -> None:
    headers = {"authorization": f"Bearer {create_api_token(people.bob, 'test')}"}
    program = Client(headers=headers | ({"accept": accept} if accept else {}))
    assert program.get("/api/v1/").json()["deployments"] == "http://testserver/api/v1/deployments/"
    assert program.get("/api/v1/deployments/none/")["Content-Type"] == "application/problem+json"


def test_browser_gets_errors_as_an_html_page(people: People) -> None:
    page = Client().get("/api/v1/deployments/", headers=BROWSER)
    assert (page.status_code, page["Content-Type"]) == (401, "text/html; charset=utf-8")
    assert "/login/?next=%2Fapi%2Fv1%2Fdeployments%2F" in page.text and "urn:dms:problem" in page.text


def test_user_supplied_text_is_escaped(people: People) -> None:
    text = '"><img src=x onerror=alert(1)>'
    key = people.deploy(reason=text).pk
    Deployment.objects.update(name=text)
    for address in (
        "deployments/",
        f"deployments/{key}/",
        f"deployments/{text}/",
        f"deployments/?name={text}",
        text,
    ):
        assert "<img" not in people.client("bob").get(f"/api/v1/{address}", headers=BROWSER).text, address


def test_filter_forms_and_errors_do_not_reveal_rows_of_other_users(people: People) -> None:
    hidden = people.deploy("bob").pk
    deployment_advance(hidden)
    charlie = people.client("charlie")
    for address in charlie.get("/api/v1/").json().values():
        for query in ("", "?deployment=x&allocation=x&request=x&request__deployment=x"):
            page = charlie.get(address + query, headers=BROWSER).text
            assert hidden[:8] not in page and "bob" not in strip_random_words(page), address + query
    known, unknown = (charlie.get("/api/v1/events/", {"deployment": key}) for key in (hidden, "x"))
    assert known.json() == unknown.json() == {"items": [], "total": 0, "next": None}


def test_without_random_words_helper_strips_the_csrf_token(people: People) -> None:
    page = people.client("charlie").get("/api/v1/behaviors/", headers=BROWSER)
    token = str(page.context["csrf_token"])
    assert token in page.text and token not in strip_random_words(page.text)


def test_page_shows_only_forms_that_the_user_has_capabilities_for(people: People) -> None:
    def forms(client: Client, address: str) -> list[str]:
        return [one.title for one in client.get(f"/api/v1/{address}", headers=BROWSER).context["offers"]]

    viewer, bob = Client(), people.client("bob")
    viewer.force_login(create_user("vera", role="viewer"))
    assert (forms(bob, "deployments/"), forms(viewer, "deployments/")) == (["Create"], [])
    assert forms(bob, f"deployments/{people.deploy().pk}/") == [
        "Stop",
        "Start",
        "Move",
        "Restart",
        *("Replace", "Plan", "Rollback", "Scale", "Promote", "Cancel", "Difference"),
        "Change",
        "Delete",
    ]
    assert (forms(bob, "dms/node/deployment/list"), forms(bob, "dms/user/list")) == (["Invoke"], [])
    behaviors = links(bob.get("/api/v1/behaviors/", headers=BROWSER))
    assert "/api/v1/dms/node/deployment/list/" in behaviors and "/api/v1/dms/user/list/" not in behaviors
