"""How MkDocs builds the manual: the README is its first page, and the others have the order of Help.

mkdocs.yml names this file.
"""

import re
import sys
from html import escape
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))
from dmsweb.manual.pages import (  # noqa: E402 - found only now
    CHANGELOG_PAGE,
    CONTENTS,
    format_heading_anchor,  # noqa: E402
    load_chapters,
    read_page,
    read_root_page,
    redirect_changelog_links,
)

CODE_OR_ESCAPE = re.compile(r"`[^`\n]+`|\\([<$])")


def on_config(config: MkDocsConfig) -> None:
    """Order the pages, and give headings the anchors that they have in Help."""
    config.nav = [
        {"Overview": "index.md"},
        {"Contents": f"{CONTENTS}.md"},
        *(
            {chapter.title: [{page.title: f"{page.name}.md"} for page in chapter.entries]}
            for chapter in load_chapters()
        ),
    ]
    config.mdx_configs["toc"] = {"slugify": lambda title, _separator: format_heading_anchor(title)}


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the README and the changelog, which lie beside `docs/`."""
    files.append(File.generated(config, "index.md", content=read_root_page(ROOT / "README.md")))
    files.append(File.generated(config, f"{CHANGELOG_PAGE}.md", content=read_page(CHANGELOG_PAGE)))


def on_page_markdown(markdown: str, page: Page, **_others: object) -> str:
    """Name the files of the source, which the site lacks, and undo the escapes that only GitHub's Markdown knows."""
    to_checkout = re.escape("../" * len(Path(page.file.src_uri).parts))
    link_to_source = re.compile(rf"\[([^\]]+)\]\({to_checkout}([^)]+)\)")
    named = link_to_source.sub(
        r'<span title="In the source: \2">\1</span>', redirect_changelog_links(markdown)
    )
    return CODE_OR_ESCAPE.sub(
        lambda match: escape(match[1]) if match[1] else match[0].replace(r"\|", "|"), named
    )
