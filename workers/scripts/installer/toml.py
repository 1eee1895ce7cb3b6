"""Reads and writes the TOML of projects, with any Python that an image may have."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

from workers.scripts.installer.protocol import InstallError


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return the content of a TOML file, or raise InstallError."""
    # Loading it takes a tenth of the installer's time, and many projects have no such file.
    if sys.version_info >= (3, 11):
        import tomllib
    else:
        from pip._vendor import tomli as tomllib

    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise InstallError(f"{name}: {error}") from None


def format_toml_table(values: Mapping[str, object]) -> str:
    """Return an inline table of texts and booleans, which TOML writes as JSON does."""
    return "{" + ", ".join(f"{json.dumps(key)} = {json.dumps(value)}" for key, value in values.items()) + "}"
