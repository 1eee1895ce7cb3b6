"""Reads files and folders of a container, running or not, through the engine."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from docker.errors import NotFound

from deployments.files.rules.results import ABSENT
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.engine import Engine


def packed(engine: Engine, document: Mapping[str, Any], path: str) -> tuple[str, Iterator[bytes]]:
    """Return the absolute path, and a tar archive with this file or folder; see `workers.executors.base.Executor`."""
    folder = str((document.get("Config") or {}).get("WorkingDir") or "/")
    place = posixpath.normpath(posixpath.join("/", folder, path))
    with engine.errors(f"reading {place}", Cause.ENGINE_UNREACHABLE):
        chunks, to = _opened(engine, str(document["Id"]), place, place)
        if to:  # the link alone would arrive without its content
            for _chunk in chunks:
                continue
            chunks, _ = _opened(engine, str(document["Id"]), to, f"{place}: it is a link to {to!r}")
    return place, _read(engine, place, chunks)


def _opened(engine: Engine, container: str, place: str, called: str) -> tuple[Iterator[bytes], str]:
    """Return the archive of a path, and for a link the path at which it ends."""
    if place == "/":
        raise ExecutorError(Cause.GONE, "the whole container is no result: name a folder in it")
    try:
        chunks, facts = engine.client().get_archive(container, place)
    except NotFound:
        raise ExecutorError(Cause.GONE, f"{ABSENT}{called}") from None
    return chunks, str(facts.get("linkTarget") or "")


def _read(engine: Engine, place: str, chunks: Iterator[bytes]) -> Iterator[bytes]:
    with engine.errors(f"reading {place}", Cause.ENGINE_UNREACHABLE):
        yield from chunks
