"""Finds commands that a text spells differently from `--help`."""

import re

from dmsweb.cli.help.table import spell_command

# Without `./`, "dms" is a command only where a command line begins.
_COMMAND = re.compile(
    r"(?:\./|`|\$[( ]|[|&] |[A-Z]=\S+ |sudo |until |bin/|^ {4}|^)"
    r"dms(?: +--json| +--(?:home|url|token)[ =]\S+)* +([a-z][a-z-]*)(?![\w-])",
    re.MULTILINE,
)


def list_misspelled_commands(text: str) -> list[str]:
    """Return a correction for each command that lacks its noun or is a hidden alias."""
    return [
        f"write `{spell_command(name)}` for `{name}`"
        for name in _COMMAND.findall(text)
        if spell_command(name) != name
    ]
