"""MkDocs makes a static site of the manual, with the order and the words that Help has."""

import html
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.manual.pages import CONTENTS, DOCS, load_chapters, load_manual_page, map_page_sources
from tests.support.require import ROOT

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("manual")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(folder)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder


def words(markup: str) -> list[str]:
    return html.unescape(re.sub(r"<[^>]+>", " ", markup)).split()


def test_site_navigation_has_the_same_order_as_help(built: Path) -> None:
    listed = re.findall(r'class="reference internal" href="([\w/-]+)/"', (built / "index.html").read_text())
    assert listed == [CONTENTS, *(entry.name for chapter in load_chapters() for entry in chapter.entries)]


def test_each_page_has_the_same_text_as_in_help(built: Path) -> None:
    """The two read Markdown with different libraries, which disagree about some lists and escapes."""
    for name in map_page_sources():
        page = (built / name / "index.html").read_text("utf-8")
        text = page.partition('itemprop="articleBody">')[2].partition("<footer>")[0]
        assert words(text) == words(load_manual_page(name).html), name


def test_search_index_includes_sections(built: Path) -> None:
    index = json.loads((built / "search" / "search_index.json").read_text("utf-8"))
    assert {one["location"]: one["title"] for one in index["docs"]}[
        "jobs/gpus-and-sizes/#fair-share-and-priority"
    ] == "Fair share and priority"


def test_the_site_leaves_out_the_pages_for_contributors(built: Path) -> None:
    assert not (built / "development").exists()


def test_the_site_loads_nothing_from_another_host(built: Path) -> None:
    assert re.findall(r'<(?:script|link|img)[^>]*="(?:https?:)?//', (built / "index.html").read_text()) == []


def test_manual_has_no_mermaid_diagrams() -> None:
    assert [
        name for name, path in map_page_sources().items() if "```mermaid" in path.read_text("utf-8")
    ] == []


@pytest.mark.parametrize("source", sorted(DOCS.glob("pictures/*.dot")), ids=lambda path: path.name)
def test_a_diagram_has_the_arrows_of_its_source(source: Path) -> None:
    drawn = re.findall(r"<title>(\w+)&#45;&gt;(\w+)</title>", source.with_suffix(".svg").read_text())
    assert sorted(drawn) == sorted(re.findall(r"(\w+) -> (\w+)", source.read_text()))
