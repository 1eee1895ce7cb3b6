"""The reference of limits. Each number is the one that the code uses."""

from capabilities.config.numbers import Numbers
from deployments.app_templates.services import FILES_MAX
from deployments.ensemble import limits
from devtools.references.tables import amount, declared, page, table, variable

INTRODUCTION = """\
# Default limits

This page lists the maximum sizes, counts and rates that a site accepts. Use it when an error says that a limit is
reached. [Limits](../trust/limits.md) explains how limits are shared.

To change a limit, start the site with the [environment variable](environment.md) from its row. A limit without a
variable is fixed. This example allows each person 500 schedules:

    DMS_SCHEDULES_MAX_COUNT=500 dms up"""
FILES = """\
The file size limit applies to ensembles, compose files and `.env` files. An ensemble must also fit after its
placeholders are resolved, or after it is translated from a compose project. A Dockerfile and each file of a template
are always limited to 1 MiB. Mounted files do not count, because `dms deploy`
[uploads them separately](../jobs/files-and-results.md)."""
INTERNAL_INTRODUCTION = """\
# Internal limits

These limits protect a site from hostile input and from overload. The limits that users meet are under
[Default limits](../reference/numeric-limits.md). An [environment variable](../reference/environment.md) overrides each
limit that names one."""
PARSERS = """\
Ensembles, compose files and Dockerfiles are checked before anything in them is expanded. A string counts as one value,
plus one for every 64 characters. A compose file counts each time it is included, and an `env_file` for each service
that uses it."""
# test_input_limits.py checks each limit of the input against its parser.
DEPLOYMENT_LIMITS = (
    limits.NETWORKS,
    limits.SERVICE_REPLICAS,
    limits.PROJECT_REPLICAS,
    limits.PORT_RANGE,
    limits.PROJECT_PORTS,
    limits.PROJECT_TEXTS,
)
FIELD_LIMITS = (
    (16, "further disks of a virtual machine"),
    (1_000, "`retry` of a task"),
    (1_000, "`retries` of a health check"),
    (86_400, "seconds of `start_period` and `start_interval`"),
    (100, "`redundancy` of a node"),
)
INTERNAL_FIELD_LIMITS = (
    (200, "errors that are listed"),
    (512, "characters in the name of an image"),
    (2_048, "characters in the `endpoint` of a health check"),
    (3_000, "characters in a path of `results`"),
    (1_024, "GPUs of an allocation"),
    (1_000_000, "`max` of `restart`"),
    (FILES_MAX, "files in a repository of templates"),
)
DOCUMENT_LIMITS = (
    ("ensemble_max_depth", "levels of maps and lists"),
    ("ensemble_max_aliases", "aliases"),
    ("ensemble_max_nodes", "values after the expansion of aliases"),
    ("ensemble_max_nodes", "values that `resources` and `volumes` of the root add"),
)
INPUT_COLUMNS = ("maximum", "what is counted", "variable")


def limits_page() -> str:
    """Return the page of the limits that users meet, in Markdown."""
    rows = [
        (f"{Numbers.ensemble_max_bytes >> 10:,}", "KiB in a file", variable("ensemble_max_bytes")),
        (amount("ensemble_max_allocations"), "allocations", variable("ensemble_max_allocations")),
        *((f"{limit.most:,}", limit.what, "") for limit in DEPLOYMENT_LIMITS),
        *((f"{maximum:,}", what, "") for maximum, what in FIELD_LIMITS),
    ]
    return page(INTRODUCTION, "## Input", FILES, table(INPUT_COLUMNS, rows), *_render_sections("limits"))


def internal_limits_page() -> str:
    """Return the page of all other limits, in Markdown."""
    parser_limits = [
        limit
        for limit in vars(limits).values()
        if isinstance(limit, limits.ParserLimit) and limit not in DEPLOYMENT_LIMITS
    ]
    rows = [
        *((amount(name), what, variable(name)) for name, what in DOCUMENT_LIMITS),
        *((f"{limit.most:,}", limit.what, "") for limit in parser_limits),
        *((f"{maximum:,}", what, "") for maximum, what in INTERNAL_FIELD_LIMITS),
    ]
    sections = _render_sections("internal_limits")
    return page(INTERNAL_INTRODUCTION, "## Parsers", PARSERS, table(INPUT_COLUMNS, rows), *sections)


def _render_sections(toml_name: str) -> list[str]:
    blocks = []
    for title, groups in declared(toml_name).items():
        rows = [(what, amount(name), variable(name)) for group in groups for name, what in group.items()]
        blocks += [f"## {title}", table(("limit", "default", "variable"), rows)]
    return blocks
