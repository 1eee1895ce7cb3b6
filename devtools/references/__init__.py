"""The files of the manual that are generated from the code. `manage.py manual` writes them."""

import json

from capabilities.rules.product import CHANGELOG
from deployments.ensemble.schema import ensemble_schema
from devtools.references.commands import commands_page
from devtools.references.compose import compose_page
from devtools.references.ensemble import ensemble_page
from devtools.references.environment import environment_page
from devtools.references.limits import internal_limits_page, limits_page
from devtools.references.notices import notices_page
from devtools.references.upgrade import insert_upgrade_steps


def references() -> dict[str, str]:
    """Return the text of each generated file by its path in the repository."""
    return {
        "docs/reference/commands.md": commands_page(),
        "docs/reference/compose-fields.md": compose_page(),
        "docs/reference/ensemble-fields.md": ensemble_page(),
        "docs/reference/environment.md": environment_page(),
        "docs/reference/numeric-limits.md": limits_page(),
        "docs/reference/notification-types.md": notices_page(),
        "docs/development/internal-limits.md": internal_limits_page(),
        "docs/ensemble.schema.json": json.dumps(ensemble_schema(), indent=2) + "\n",
        CHANGELOG.name: insert_upgrade_steps(CHANGELOG.read_text(encoding="utf-8")),
    }
