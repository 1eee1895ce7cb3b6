"""The ensemble as people see it who may only watch: its structure and names, without the values in it.

Commands and labels are hidden too, because a compose file puts the values of variables into them.
"""

from collections.abc import Mapping
from typing import Final

import yaml

from capabilities.audit.rules import CREDENTIALS

HIDDEN: Final = "***"
NOTICE: Final = "# Values are hidden, because you may only watch this deployment.\n"
# Lists of NAME=VALUE, whose names stay.
VARIABLES: Final = frozenset({"environment", "secret_environment", "args", "labels"})
VALUES: Final = frozenset(
    {
        *("entrypoint", "image_entrypoint", "cmd", "command", "exec", "endpoint", "value", "kernel_args"),
        # The digest of a short file gives its content away.
        *("content", "base64", "bundle", "url", "file", "dockerfile_inline", "user_data", "mmds_message"),
        *("password", "client_private_key", "client_pem"),
    }
)
# Members of the root that map the names of scripts and keys to their content.
CONTENTS: Final = frozenset({"scripts", "keys"})


def redact_ensemble(document: Mapping[str, object]) -> dict[str, object]:
    """Return a stored ensemble document with `HIDDEN` in the place of each value."""
    body = document.get("V1")
    if not isinstance(body, Mapping):
        return {}
    redacted = {key: _hide(member) if key in CONTENTS else member for key, member in body.items()}
    redacted["allocations"] = {
        name: redact_members(spec) for name, spec in (body.get("allocations") or {}).items()
    }
    return {"V1": redacted}


def format_redacted_source(document: Mapping[str, object]) -> str:
    """Return a text in place of the submitted one, whose comments and anchors may hold values anywhere."""
    body = redact_ensemble(document).get("V1", {})
    return NOTICE + yaml.safe_dump(body, sort_keys=False, allow_unicode=True)


def redact_members(document: Mapping[str, object]) -> dict[str, object]:
    """Return the document of an allocation, or a part of it, without its values."""
    return {name: _redact(member, name) for name, member in document.items()}


def _redact(value: object, key: str = "") -> object:
    if key in VARIABLES and isinstance(value, list):
        return [f"{str(entry).partition('=')[0]}={HIDDEN}" for entry in value]
    if key in VARIABLES | VALUES:
        return _hide(value)
    if isinstance(value, Mapping):
        return redact_members(value)
    if isinstance(value, list):
        return [_redact(item) for item in value]
    return CREDENTIALS.sub(rf"\1:{HIDDEN}@", value) if isinstance(value, str) else value


def _hide(value: object) -> object:
    if isinstance(value, Mapping):
        return dict.fromkeys(value, HIDDEN)
    return value and ([HIDDEN] if isinstance(value, list) else HIDDEN)
