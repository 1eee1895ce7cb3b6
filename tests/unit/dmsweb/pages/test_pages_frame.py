"""The frame of every page: the site's name, the sidebar, the path and the search."""

import re

import pytest
from django.test import Client
from django.urls import get_resolver

from deployments.models import Deployment
from dmsweb.accounts.roles import assign_role, save_role
from dmsweb.middleware import SecurityPolicyMiddleware
from dmsweb.pages.search import SHOWN

pytestmark = pytest.mark.ci


def links(page: str, within: str) -> dict[str, str]:
    """Return the addresses of the links in the `nav` with this name, by their words."""
    part = page.partition(f'aria-label="{within}"')[2].partition("</nav>")[0]
    found = re.findall(r'<a [^>]*?href="([^"]+)"[^>]*>(.*?)</a>', part)
    return {re.sub("<.*?>", "", words): address for address, words in found}


def hits(client: Client, words: str) -> dict[str, list[str]]:
    found = client.get("/search/", {"q": words}).context["found"]
    return {kind.title: [hit.name for hit in kind.shown] for kind in found}


def test_the_title_names_the_page_and_the_site(people):
    name = people.node.name
    assert f"<title>Deployments · {name}</title>" in people.client("bob").get("/deployments/").text
    assert f"<title>Log in · {name}</title>" in Client().get("/login/").text


def test_the_title_is_escaped_once(people):
    deployment = people.deploy("bob")
    Deployment.objects.filter(pk=deployment.pk).update(name="a<b")
    page = people.client("bob").get(f"/deployments/{deployment.pk}/", follow=True).text
    assert "<title>a&lt;b · " in page
    assert "a<b" not in page


def test_breadcrumbs_list_the_parent_pages(people):
    client = people.client("alice")
    assert links(client.get("/peers/messages/").text, "You are here") == {
        "Machines": "/nodes/",
        "Other sites": "/peers/",
    }
    assert links(client.get("/nodes/").text, "You are here") == {}


def test_subpages_are_shown_only_below_the_active_sidebar_entry(people):
    client = people.client("alice")
    assert "Topology" not in links(client.get("/").text, "Main")
    assert "Topology" in links(client.get("/nodes/").text, "Main")


@pytest.mark.parametrize("role", ["viewer", "narrow"])
def test_every_page_of_the_navigation_opens(people, role):
    save_role("narrow", ["/dms/node/deployment/list"])
    assign_role(people.bob, role)
    client = people.client("bob")
    pages = client.get("/").context["navigation"].pages
    assert len(pages) > 3
    assert {page.url: 200 for page in pages} == {page.url: client.get(page.url).status_code for page in pages}


def test_search_finds_only_what_the_person_may_see(people):
    people.deploy("bob")
    assert hits(people.client("bob"), "BOB") == {"Deployments": ["of-bob"]}
    assert hits(people.client("alice"), "bob") == {"Deployments": ["of-bob"], "People": ["bob"]}
    assert hits(people.client("charlie"), "bob") == {}
    save_role("machines", ["/dms/node/hardware"])
    assign_role(people.bob, "machines")
    assert hits(people.client("bob"), "bob") == {}


def test_search_finds_machines_and_pages(people):
    assert hits(people.client("bob"), people.node.name)["Machines"] == [people.node.name]
    assert hits(people.client("alice"), "topo") == {"Pages": ["Topology"]}
    assert hits(people.client("bob"), "topo") == {}


def test_search_ranks_an_exact_name_first_and_links_to_more_results(people):
    for name in ("web-2", "web", *(f"a{number}-web" for number in range(SHOWN))):
        Deployment.objects.filter(pk=people.deploy("bob").pk).update(name=name)
    client = people.client("bob")
    assert hits(client, "web")["Deployments"][:3] == ["web", "web-2", "a0-web"]
    assert 'href="/deployments/?q=web"' in client.get("/search/?q=web").text


@pytest.mark.parametrize("words", ["%", "_", "\x00?", "<script>", "x" * 5_000])
def test_search_escapes_special_characters(people, words):
    people.deploy("bob")
    page = people.client("bob").get("/search/", {"q": words}).text
    assert "Nothing that you may see" in page
    assert "<script>" not in page


def test_an_internal_error_has_a_styled_page_without_the_database(rf):
    answer = get_resolver().resolve_error_handler(500)(rf.get("/"))
    assert answer.status_code == 500
    assert b"Internal error" in answer.content
    assert b'rel="stylesheet"' in answer.content


def test_an_internal_error_brings_its_own_style_without_the_static_files(rf, settings, tmp_path):
    settings.STATIC_ROOT = tmp_path
    settings.STORAGES = {
        "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
    }
    answer = SecurityPolicyMiddleware(get_resolver().resolve_error_handler(500))(rf.get("/"))
    assert answer.status_code == 500
    assert b"Internal error" in answer.content
    assert b'rel="stylesheet"' not in answer.content
    (nonce,) = re.findall(r'<style nonce="(.+?)">', answer.content.decode())
    assert f"'nonce-{nonce}'" in answer["Content-Security-Policy"]
