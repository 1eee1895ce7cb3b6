"""The table of Compose's members: all that the translation knows, with the notes of `compose.toml`."""

from __future__ import annotations

from collections.abc import Set

from deployments.spec.translate import compose_fields
from devtools.references.tables import declared, page, table

INTRODUCTION = """\
# Members of a compose file

`python manage.py manual` generates this page. [Compose files](compose.md) has the rules that hold for all members.

*Same* means as in Compose. *Owner* means the same once the node's owner [allows](../operating/machines.md#allowances) it. A member
that is *not carried* has no effect, and `deploy` lists it."""


def compose_page() -> str:
    """Return the page in Markdown."""
    notes = declared("compose")
    return page(
        INTRODUCTION,
        "## Members of a service",
        _table(compose_fields.SERVICE, notes["service"]),
        "## Members of the file",
        _table(compose_fields.ROOT, notes["root"]),
    )


def _table(known: Set[str], notes: list[dict[str, str]]) -> str:
    rows = [(note["names"].split(), note["here"], note.get("detail", "")) for note in notes]
    plain = sorted(set(known).difference(*(names for names, _, _ in rows)))
    cells = [
        (", ".join(f"`{name}`" for name in names), *rest) for names, *rest in [(plain, "same", ""), *rows]
    ]
    return table(("member", "here", "detail"), cells)
