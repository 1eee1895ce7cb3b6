"""The reference of limits. Each number is the one that the code uses."""

from __future__ import annotations

from capabilities.config.numbers import Numbers
from deployments.spec.ensemble import limits
from deployments.spec.template.services import FILES_MAX
from devtools.references.tables import amount, declared, page, table, variable

INTRODUCTION = """\
# Limits in numbers

`python manage.py manual` generates this page. [Limits](limits.md) has the rules. An operator changes a limit with its
[variable](environment.md)."""
FILES = """\
The size of a file holds for an ensemble, also with its placeholders resolved or as the translation of a project. It
holds for a compose file and a file of variables, too. A Dockerfile and a file of a template have at most 1 MiB,
whatever the variable says."""
# The readers of single members have these. test_input_limits.py holds each against its reader.
OF_MEMBERS = (
    (200, "errors that are listed"),
    (512, "characters in the name of an image"),
    (2_048, "characters in the `endpoint` of a health check"),
    (3_000, "characters in a path of `results`"),
    (1_024, "GPUs of an allocation"),
    (16, "further disks of a virtual machine"),
    (1_000, "`retry` of a task"),
    (1_000, "`retries` of a health check"),
    (86_400, "seconds of `start_period` and `start_interval`"),
    (1_000_000, "`max` of `restart`"),
    (100, "`redundancy` of a node"),
    (FILES_MAX, "files in a repository of templates"),
)
OF_DOCUMENTS = (
    ("ensemble_max_depth", "levels of maps and lists"),
    ("ensemble_max_aliases", "aliases"),
    ("ensemble_max_nodes", "values after the expansion of aliases"),
    ("ensemble_max_nodes", "values that `resources` and `volumes` of the root add"),
    ("ensemble_max_allocations", "allocations"),
)


def limits_page() -> str:
    """Return the page in Markdown."""
    fixed = [
        (limit.most, limit.what) for limit in vars(limits).values() if isinstance(limit, limits.ParserLimit)
    ]
    of_input = [
        (f"{Numbers.ensemble_max_bytes >> 10:,}", "KiB in a file", variable("ensemble_max_bytes")),
        *((amount(name), what, variable(name)) for name, what in OF_DOCUMENTS),
        *((f"{most:,}", what, "") for most, what in (*fixed, *OF_MEMBERS)),
    ]
    blocks = [INTRODUCTION, "## Input", FILES, table(("most", "of what", "variable"), of_input)]
    for title, listed in declared("limits").items():
        rows = [(what, amount(name), variable(name)) for group in listed for name, what in group.items()]
        blocks += [f"## {title}", table(("limit", "default", "variable"), rows)]
    return page(*blocks)
