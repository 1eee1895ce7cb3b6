"""Read the program of a service: its command, its terminal, and the ports at which it listens."""

from __future__ import annotations

import re
from typing import Final

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.members.endpoint import MAX_PORT
from deployments.spec.ensemble.text.tree import Scalar
from deployments.spec.ensemble.workload.model import EXPOSE
from deployments.spec.translate.notes import Section, words

EXPOSED_MAX: Final = 1_000
_EXPOSED: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE)


def read_process(service: Section) -> dict[str, object]:
    """Return the members of the execution.

    The engine runs the image's command in the place of an empty one, but an empty entrypoint stays empty.
    """
    found: dict[str, object] = {}
    if entrypoint := read_words(service, "entrypoint"):
        found["entrypoint"] = entrypoint
    elif entrypoint is not None:
        found["image_entrypoint"] = False
    if command := read_words(service, "command"):
        found["cmd"] = command
    if service.true("tty"):
        found["tty"] = True
    if ports := _exposed(service):
        found[EXPOSE] = ports
    return found


def read_words(part: Section, key: str) -> list[str] | None:
    """Return a command that is a text or a list, or None if it is missing or wrong."""
    node = part.take(key)
    if node is None:
        return None
    if isinstance(node, Scalar):
        try:
            return limits.shell_words(node.text)
        except ValueError as fault:
            part.notes.refuse(
                part.at(key), node.mark, f"no command: {fault}", "close the quotes, or write a list"
            )
            return None
    found = words(node)
    if found is None:
        part.notes.refuse(part.at(key), node.mark, "a command is a text or a list of words")
    return found


def _exposed(service: Section) -> list[int]:
    found: set[int] = set()
    for row in service.scalars(EXPOSE):
        match = _EXPOSED.fullmatch(row.text)
        first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
        why = ""
        if match is None or not 0 < first <= last <= MAX_PORT:
            why = "it is no port, such as 8080 or 8000-8010/tcp"
        elif (match[3] or "tcp").lower() != "tcp":
            why = "only TCP ports are noted; other services reach it all the same"
        elif len(found) + last - first >= EXPOSED_MAX:
            why = f"at most {EXPOSED_MAX} ports are noted; other services reach them all the same"
        if why:
            service.notes.lost(service.at(EXPOSE), row.mark, f"{row.text[:30]!r}: {why}")
        else:
            found.update(range(first, last + 1))
    return sorted(found)
