"""Translate the two ways to the container engine's socket: a mount, and `use_api_socket`."""

from typing import Any, Final

from deployments.compose.allowance_notes import ALLOW
from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.ensemble.problems import SourcePosition
from deployments.rules.host_paths import ENGINE_SOCKET
from node.allowances.rules import DOCKER_SOCKET

API_SOCKET_FIELD: Final = "use_api_socket"


def record_socket_allowance(notes: TranslationNotes, path: str, mark: SourcePosition) -> None:
    """Note that a service needs the allowance for the socket."""
    message = (
        "the engine's socket gives the whole machine away, also with :ro: the machine's owner must allow it"
    )
    notes.record_difference(path, mark, message, f"{ALLOW}{DOCKER_SOCKET}", needed_allowance=DOCKER_SOCKET)


def add_api_socket_mount(service: ComposeSection, volumes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the volumes of a service, with the socket if `use_api_socket` asks for it."""
    if not service.read_flag(API_SOCKET_FIELD):
        return volumes
    record_socket_allowance(
        service.notes, service.format_path(API_SOCKET_FIELD), service.locate_key(API_SOCKET_FIELD)
    )
    service.record_difference(
        API_SOCKET_FIELD, "your registry logins are not copied into the container", "log in there"
    )
    others = [volume for volume in volumes if volume["mount_destination"] != ENGINE_SOCKET]
    return [*others, {"type": "local", "src": ENGINE_SOCKET, "mount_destination": ENGINE_SOCKET}]
