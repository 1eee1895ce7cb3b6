"""The kinds of notices, with the occasions that `notices.toml` gives for each."""

from devtools.references.tables import declared, page, table
from node.notices.rules import NOTICE_KIND_INFO, Kind, Way, is_kind_enabled

INTRODUCTION = """\
# Notification types

This page lists the events about which the site notifies you. Use the type names to choose what a channel receives. This
example limits your mail to failures and crash loops:

    dms activity notice set mail --kinds failed,restarting

The site sends one notification for a lasting problem. The column "not repeated until" says what must happen before the
same problem is reported again. [Notifications](../site/monitoring.md#notifications) explains how to set up channels,
and
[which events send nothing](../site/monitoring.md#notifications)."""
CERTIFICATES = """\
To find expiring certificates, the site reads its own certificate, and connects to its HTTPS address to read the
certificate of the reverse proxy. `DMS_CERTIFICATE_ANSWER_S=0` turns that connection off."""


def notices_page() -> str:
    """Return the page in Markdown."""
    return page(
        INTRODUCTION,
        "## For every user",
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
    return table(("type", "sent when", "not repeated until", "mailed by default"), rows)
