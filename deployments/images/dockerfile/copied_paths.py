"""Finds out which files of its folder a Dockerfile reads. Where that depends on a variable, it may read any."""

import posixpath
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from capabilities.rules.variables import parse_variables
from deployments.formats.selection.model import Omission
from deployments.images.dockerfile.parser import (
    DockerfileError,
    parse_instructions,
    parse_json_words,
    split_instruction_flags,
)


def filter_copied(dockerfile: str, omissions: Sequence[Omission]) -> list[Omission]:
    """Return those of the paths that a COPY, an ADD or a mount in this text would read."""
    try:
        sources = set(_iter_sources(dockerfile))
    except DockerfileError:
        return []  # the build will fail, and say why
    return [omission for omission in omissions if any(_overlaps(source, omission.path) for source in sources)]


def _iter_sources(text: str) -> Iterator[str]:
    for step in parse_instructions(text):
        if step.word in ("COPY", "ADD"):
            flags, rest = split_instruction_flags(step)
            if not any(flag.startswith("from=") for flag in flags):
                yield from (parse_json_words(rest) or rest.split())[:-1]
        elif step.word == "RUN":
            for flag in split_instruction_flags(step)[0]:
                name, _, value = flag.partition("=")
                mount = parse_variables(value.strip("\"'").split(","))
                if name == "mount" and mount.get("type", "bind") == "bind" and "from" not in mount:
                    yield mount.get("source") or mount.get("src") or "."


def _overlaps(source: str, path: str) -> bool:
    """Say whether a source is this path, lies in it, or is a folder above it."""
    patterns = filter(None, posixpath.normpath("/" + source.strip("\"'")).split("/"))
    for pattern, name in zip(patterns, path.split("/"), strict=False):
        if "$" in pattern or pattern == "**":
            return True
        if not fnmatchcase(name, pattern):
            return False
    return True
