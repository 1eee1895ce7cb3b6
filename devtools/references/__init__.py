"""The files of the manual that are generated from the code. `manage.py manual` writes them."""

from __future__ import annotations

import json

from deployments.spec.ensemble.schema import ensemble_schema
from devtools.references.commands import commands_page
from devtools.references.compose import compose_page
from devtools.references.ensemble import ensemble_page
from devtools.references.environment import environment_page
from devtools.references.limits import limits_page
from devtools.references.notices import notices_page
from devtools.references.retention import retention_page
from devtools.references.upgrade import upgrade_page


def references() -> dict[str, str]:
    """Return the text of each generated file by its name in `docs/`."""
    return {
        "commands.md": commands_page(),
        "compose-members.md": compose_page(),
        "ensemble-members.md": ensemble_page(),
        "environment.md": environment_page(),
        "limit-numbers.md": limits_page(),
        "notice-kinds.md": notices_page(),
        "retention.md": retention_page(),
        "upgrade-steps.md": upgrade_page(),
        "ensemble.schema.json": json.dumps(ensemble_schema(), indent=2) + "\n",
    }
