"""The files of the manual that are generated from the code. `manage.py manual` writes them."""

from __future__ import annotations

import json

from deployments.spec.ensemble.schema import ensemble_schema
from devtools.references.commands import commands_page
from devtools.references.compose import compose_page
from devtools.references.ensemble import ensemble_page
from devtools.references.environment import environment_page
from devtools.references.limits import internal_limits_page, limits_page
from devtools.references.notices import notices_page
from devtools.references.retention import render_tables_page
from devtools.references.upgrade import upgrade_page


def references() -> dict[str, str]:
    """Return the text of each generated file by its name in `docs/`."""
    return {
        "reference/commands.md": commands_page(),
        "reference/compose-fields.md": compose_page(),
        "reference/ensemble-fields.md": ensemble_page(),
        "reference/environment.md": environment_page(),
        "reference/numeric-limits.md": limits_page(),
        "reference/notification-types.md": notices_page(),
        "operating/upgrade-steps.md": upgrade_page(),
        "development/internal-limits.md": internal_limits_page(),
        "development/tables.md": render_tables_page(),
        "ensemble.schema.json": json.dumps(ensemble_schema(), indent=2) + "\n",
    }
