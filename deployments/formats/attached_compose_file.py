"""A compose file travels to the site as a comment in its translation, which every request and release accepts."""

import json
import re
from typing import Final

from capabilities.config.numbers import NUMBERS

_PREFIX: Final = "# The compose file: "
_LINE: Final = re.compile(rf'^{_PREFIX}(".*")\r?\n', re.MULTILINE)


def attach_compose_file(translation: str, compose_file: str) -> str:
    """Return the translation with its compose file, unless both together come near the size limit."""
    text = f"{translation}{_PREFIX}{json.dumps(compose_file)}\n"
    fits = translation.endswith("\n") and len(text.encode()) <= NUMBERS.ensemble_max_bytes // 2
    return text if compose_file and fits else translation


def detach_compose_file(text: str) -> tuple[str, str]:
    """Return the text of an ensemble without its compose file, and that file; empty if it has none."""
    if (match := _LINE.search(text)) is None:
        return text, ""
    try:
        compose_file: str = json.loads(match[1])
        compose_file.encode()
    except ValueError:  # somebody has written the line
        return text, ""
    return text[: match.start()] + text[match.end() :], "" if "\0" in compose_file else compose_file
