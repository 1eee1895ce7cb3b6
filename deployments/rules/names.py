"""The name of a deployment, which the site and the command line derive alike."""

import re

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import Ensemble

NAME_MAX = 60
# With these a name could move the cursor of a terminal, begin a line of a log, or turn the text around.
_CONTROL = re.compile("[\\x00-\\x1f\\x7f-\\x9f\\u2028-\\u202e\\u2066-\\u2069]")


def derive_deployment_name(ensemble: Ensemble, requested: str = "") -> str:
    """Return the name that a deployment of the ensemble gets."""
    return (requested or ensemble.metadata.get("name") or ", ".join(ensemble.allocations))[:NAME_MAX]


def validate_deployment_name(name: str) -> str:
    """Return the name for something new. Raise Refusal if it has a control character."""
    if match := _CONTROL.search(name):
        text = f"the name {name!a} has the control character U+{ord(match[0]):04X}"
        raise Refusal(
            "invalid_name", text, status=422, hint="remove it; a file from Windows ends each line with U+000D"
        )
    return name
