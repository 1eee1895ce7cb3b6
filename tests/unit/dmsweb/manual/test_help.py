"""Help shows the manual in the dashboard, and finds its sections."""

import random
import re
import tomllib
from urllib.parse import urlsplit

import pytest
from django.urls import resolve

from dmsweb.manual.pages import (
    CONTENTS,
    load_chapters,
    load_manual_page,
    map_attachments,
    map_page_sources,
    parse_manual_page,
    search_manual,
)
from tests.support.require import ROOT
from tests.support.web.people import People

HELP_LINK = re.compile(r"""url ['"]help-page['"] ['"]([^'"]+)['"] %}(?:#([\w-]+))?""")


def test_the_contents_list_every_page_once() -> None:
    listed = [entry.name for chapter in load_chapters() for entry in chapter.entries]
    assert sorted([CONTENTS, *listed]) == sorted(map_page_sources())


def test_every_link_and_picture_in_help_resolves() -> None:
    for name in map_page_sources():
        for address in re.findall(r'<(?:a href|img src)="([^"]*)"', load_manual_page(name).html):
            parts = urlsplit(address)
            if parts.scheme:
                continue
            target = name if address.startswith("#") else resolve(parts.path).kwargs["name"]
            if target not in map_attachments():
                assert parts.fragment in {"", *(one.anchor for one in load_manual_page(target).sections)}, (
                    address
                )


def test_links_from_templates_to_help_resolve() -> None:
    links = [
        link
        for path in (ROOT / "templates").rglob("*.html")
        for link in HELP_LINK.findall(path.read_text(encoding="utf-8"))
    ]
    assert len(links) > 3
    for name, anchor in links:
        assert name in map_page_sources()
        assert anchor in {"", *(section.anchor for section in load_manual_page(name).sections)}, name


def test_user_can_navigate_from_the_contents_to_a_page_and_its_picture(people: People) -> None:
    bob = people.client("bob")
    assert 'href="/help/site/people/"' in bob.get("/help/").text
    page = bob.get("/help/site/people/")
    assert '<h2 id="capabilities">' in page.text
    assert 'src="/help/file/pictures/chain.svg"' in page.text
    assert "unsafe" not in page["Content-Security-Policy"]
    assert bob.get("/help/file/pictures/chain.svg")["Content-Type"] == "image/svg+xml"
    assert bob.get("/help/file/ensemble.schema.json").json()["title"] == "Ensemble"


@pytest.mark.parametrize(
    "path",
    ["nothing/", "development/engine/", "file/nothing.png", "file/../pyproject.toml", "file/site/people.md"],
)
def test_help_returns_404_for_files_outside_the_manual(people: People, path: str) -> None:
    assert people.client("bob").get(f"/help/{path}").status_code == 404


def test_search_links_to_the_section_and_highlights_the_word(people: People) -> None:
    bob = people.client("bob")
    hits = bob.get("/help/", {"words": "Fair SHARE"}).text.partition('id="hits"')[2]
    assert re.findall(r'href="([^"]+)"', hits)[0] == "/help/jobs/gpus-and-sizes/#fair-share-and-priority"
    assert "<mark>share</mark>" in hits
    nothing = bob.get("/help/", {"words": "<b>xyzzy"}).text
    assert "Nothing has all of “&lt;b&gt;xyzzy”" in nothing


def test_search_ranks_a_heading_match_above_body_matches() -> None:
    page = parse_manual_page(
        "one", "# One\n\n" + "drain " * 50 + "\n\n## Drain\n\nIt stops.\n\n## Other\n\nNothing."
    )
    assert [hit.section.anchor for hit in search_manual([page], "drain")] == ["drain", "one"]
    assert search_manual([page], "drain nothing") == []


def test_any_excerpt_of_a_section_finds_that_section() -> None:
    chance, page = random.Random(36), load_manual_page("services/ensembles")
    for _ in range(100):
        section = chance.choice([one for one in page.sections if len(one.text) > 40])
        start = chance.randrange(len(section.text) - 20)
        piece = section.text[start : start + chance.randint(3, 20)]
        (hit,) = (hit for hit in search_manual([page], piece) if hit.section is section)
        assert "".join(hit.excerpt).strip("… ") in section.text, piece


def test_html_in_a_page_is_escaped_and_source_links_show_their_path() -> None:
    page = parse_manual_page(
        "one", "# A\n\n<script>x</script> [it](../deploy/Caddyfile)\n\n| a |\n|--:|\n| b |\n\n## A\n"
    )
    assert "<script>" not in page.html
    assert '<span title="In the source: deploy/Caddyfile">it</span>' in page.html
    assert '<td data-label="a">b</td>' in page.html
    assert "style=" not in page.html
    assert [one.anchor for one in page.sections] == ["a", "a-1"]


def test_help_shows_the_changelog_without_its_markers(people: People) -> None:
    page = people.client("bob").get("/help/changelog/").text
    assert '<h3 id="upgrade-steps-from-06">' in page
    assert 'href="/help/changelog/#add-a-certificate-to-etcd"' in page
    assert "end of steps" not in page


def test_the_package_and_the_image_carry_the_manual() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    included = project["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
    for name in ("docs", "README.md", "CHANGELOG.md"):
        assert included[name] == f"dmsweb/_rooms/{name}"
        assert f"!{name}" in (ROOT / ".dockerignore").read_text().split()
