"""The file with a job's versions in a fetched copy of its code. uv reads it as requirements, and the site as pins.

# The versions of an earlier job. `dms run` keeps them until the project asks for other packages.
# python 3.12.8
# inputs 9f86d0..
numpy==2.2.1
# from its own source: mylib 0.1 4be19d0..
"""

import re
from contextlib import suppress
from typing import Final

from deployments.scripts.pins import BUILD_LIBRARY, Pins
from deployments.scripts.poetry import normalize_name

VERSIONS_FILE: Final = ".dms-versions.txt"
_HEADING: Final = (
    "# The versions of an earlier job. `dms run` keeps them until the project asks for other packages."
)
_FACT: Final = re.compile(r"^# (python|inputs) (\S+)\s*$", re.MULTILINE)
_VERSION: Final = re.compile(r"^([^\s#=]+)==(\S+)\s*$", re.MULTILINE)
_OWN_SOURCE: Final = re.compile(r"^# from its own source: (\S+) (\S+)(?: (\S+))?\s*$", re.MULTILINE)
# As in `name @ https://..`, or in `name = { index = "private" }` of uv and Poetry.
_SOURCE_IN_PROJECT: Final = re.compile(
    r"""(?<![\w.-])([\w.-]{1,100})(?:\[[\w, -]*\])?["']? *"""
    r"""(?:@ *\w+[:+]|= *+\[?[\s#]*\{[^}]{0,300}\b(?:url|index|source) *=)"""
)


def format_versions_file(pins: Pins, dependencies: str) -> str:
    """Return the text for a project whose dependency files have the text `dependencies`.

    A package with its own source is a comment, or uv would fetch the public index's package of that name. The build of
    PyTorch, such as +cu126, and its libraries are left to the next machine.
    """
    own_sources = {*pins.commits, *map(normalize_name, _SOURCE_IN_PROJECT.findall(dependencies))}
    lines = [_HEADING, f"# python {pins.python}", f"# inputs {pins.inputs}"]
    for name, version in pins.versions.items():
        if name in own_sources:
            lines.append(f"# from its own source: {name} {version} {pins.commits.get(name, '')}".rstrip())
        elif not BUILD_LIBRARY.fullmatch(name):
            lines.append(f"{name}=={version.partition('+')[0]}")
    return "\n".join([*lines, ""])


def parse_versions_file(text: str) -> Pins | None:
    """Return the pins in the text; None if it is no such file."""
    facts, others = dict(_FACT.findall(text)), _OWN_SOURCE.findall(text)
    versions = dict(_VERSION.findall(text)) | {name: version for name, version, _ in others}
    with suppress(KeyError, ValueError):
        commits = {name: commit for name, _, commit in others if commit}
        return Pins(facts["inputs"], facts["python"], versions, commits)
    return None
