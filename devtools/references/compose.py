"""The table of Compose's fields: all that the translation knows, with the notes of `compose.toml`."""

from collections.abc import Set

from deployments.compose import compose_fields
from devtools.references.tables import declared, page, table

INTRODUCTION = """\
# Compose file compatibility

Use this page to check whether a field of your compose file works as it does with Docker Compose.
[Compose files](../services/compose-and-apps.md#what-differs-from-docker-compose) explains how a project is deployed.

```yaml
services:
  web:
    image: nginx                 # same
    cap_add: [NET_ADMIN]         # needs allowance
    mem_limit: 256m              # differs: the memory is also reserved
    logging: {driver: syslog}    # ignored
```

| support | meaning |
|---|---|
| same | The field works as in Docker Compose, apart from what its note says. |
| needs allowance | The field works once the machine's owner [allows](../site/machine-settings.md) it. |
| differs | The field works differently, and its note says how. |
| ignored | The field has no effect, and `dms deploy` warns about it. |"""


def compose_page() -> str:
    """Return the page in Markdown."""
    notes = declared("compose")
    return page(
        INTRODUCTION,
        "## Service fields",
        _table(compose_fields.SERVICE, notes["service"]),
        "## Top-level fields",
        _table(compose_fields.ROOT, notes["root"]),
    )


def _table(known: Set[str], notes: list[dict[str, str]]) -> str:
    rows = [(note["names"].split(), note["support"], note.get("detail", "")) for note in notes]
    plain = sorted(set(known).difference(*(names for names, _, _ in rows)))
    cells = [
        (", ".join(f"`{name}`" for name in names), *rest) for names, *rest in [(plain, "same", ""), *rows]
    ]
    return table(("field", "support", "notes"), cells)
