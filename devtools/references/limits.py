"""The reference of limits. Each number is the one that the code uses."""

from __future__ import annotations

from capabilities.config.numbers import Numbers
from deployments.spec.ensemble import limits
from deployments.spec.template.services import FILES_MAX
from devtools.references.tables import amount, declared, page, table, variable

INTRODUCTION = """\
# Default limits

This page lists the maximum sizes, counts and rates that a site accepts. Use it when an error says that a limit is
reached. [Limits](limits.md) explains how limits are enforced and shared.

To change a limit, start the site with the [environment variable](environment.md) from its row. A limit without a
variable is fixed. This example allows each person 500 schedules:

    DMS_SCHEDULES_MAX_COUNT=500 ./dms up"""
FILES = """\
The file size limit applies to ensembles, compose files and `.env` files. An ensemble must also fit after its
placeholders are resolved, or after it is translated from a compose project. A Dockerfile and each file of a template
are always limited to 1 MiB."""
# Limits of single fields. test_input_limits.py checks each against its parser.
FIELD_LIMITS = (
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
DOCUMENT_LIMITS = (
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
    input_rows = [
        (f"{Numbers.ensemble_max_bytes >> 10:,}", "KiB in a file", variable("ensemble_max_bytes")),
        *((amount(name), what, variable(name)) for name, what in DOCUMENT_LIMITS),
        *((f"{most:,}", what, "") for most, what in (*fixed, *FIELD_LIMITS)),
    ]
    blocks = [INTRODUCTION, "## Input", FILES, table(("maximum", "what is counted", "variable"), input_rows)]
    for title, listed in declared("limits").items():
        rows = [(what, amount(name), variable(name)) for group in listed for name, what in group.items()]
        blocks += [f"## {title}", table(("limit", "default", "variable"), rows)]
    return page(*blocks)
