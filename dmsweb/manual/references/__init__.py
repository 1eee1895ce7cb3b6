"""The files of the manual that are generated from the code. `manage.py manual` writes them."""

from __future__ import annotations

import json

from deployments.spec.ensemble.schema import ensemble_schema
from dmsweb.manual.references.commands import commands_page
from dmsweb.manual.references.environment import environment_page


def references() -> dict[str, str]:
    """Return the text of each generated file by its name in `docs/`."""
    return {
        "commands.md": commands_page(),
        "environment.md": environment_page(),
        "ensemble.schema.json": json.dumps(ensemble_schema(), indent=2) + "\n",
    }
