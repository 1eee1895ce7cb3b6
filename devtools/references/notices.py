"""The kinds of notices, with the occasions that `notices.toml` gives for each."""

from __future__ import annotations

from devtools.references.tables import declared, page, table
from node.notice.rules.kinds import NOTICE_KIND_INFO, Kind, Way, is_kind_enabled

INTRODUCTION = """\
# When a notice is sent

`python manage.py manual` generates this page. [Notices](notifications.md) says how they reach you, and
[what stays quiet](notifications.md#what-stays-quiet)."""
CERTIFICATES = """\
The site reads its own certificate, and connects to its https address to read that of the proxy.
`DMS_CERTIFICATE_ANSWER_S=0` turns the connection off."""


def notices_page() -> str:
    """Return the page in Markdown."""
    return page(
        INTRODUCTION,
        "## For a person",
        _table(operators=False),
        "## For an operator",
        _table(operators=True),
        CERTIFICATES,
    )


def _table(*, operators: bool) -> str:
    occasions = declared("notices")
    rows = [
        (
            f"`{kind}`",
            occasion["when"],
            occasion.get("until", ""),
            "yes" if is_kind_enabled(Way.MAIL, {}, kind) else "no",
        )
        for kind in Kind
        if NOTICE_KIND_INFO[kind].operators == operators
        for occasion in occasions[kind]
    ]
    return table(("kind", "is sent when", "is one notice until", "by mail at first"), rows)
