"""Translate the two ways to the container engine's socket: a mount, and `use_api_socket`."""

from __future__ import annotations

from typing import Any, Final

from deployments.rules.host_paths import ENGINE_SOCKET
from deployments.spec.ensemble.problems import Mark
from deployments.spec.translate.allowed import ALLOW
from deployments.spec.translate.notes import Notes, Section
from node.allowance.rules import DOCKER_SOCKET

MEMBER: Final = "use_api_socket"


def note_socket(notes: Notes, path: str, mark: Mark) -> None:
    """Note that a service needs the allowance for the socket."""
    said = "the engine's socket gives the whole machine away, also with :ro: the node's owner must allow it"
    notes.lost(path, mark, said, f"{ALLOW}{DOCKER_SOCKET}")


def with_api_socket(service: Section, volumes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the volumes of a service, with the socket if `use_api_socket` asks for it."""
    if not service.true(MEMBER):
        return volumes
    note_socket(service.notes, service.at(MEMBER), service.mark(MEMBER))
    service.lost(MEMBER, "your registry logins are not copied into the container", "log in there")
    others = [one for one in volumes if one["mount_destination"] != ENGINE_SOCKET]
    return [*others, {"type": "local", "src": ENGINE_SOCKET, "mount_destination": ENGINE_SOCKET}]
