"""Read the program of a service: its command, its terminal, and the ports at which it listens."""

import re
from typing import Final

from deployments.compose.notes import ComposeSection, extract_text_list
from deployments.ensemble import limits
from deployments.ensemble.fields.endpoint import MAX_PORT
from deployments.ensemble.text.tree import Scalar
from deployments.ensemble.workload.model import EXPOSE

EXPOSED_MAX: Final = 1_000
_EXPOSED: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE)


def read_process(service: ComposeSection) -> dict[str, object]:
    """Return the members of the execution.

    The engine runs the image's command in the place of an empty one, but an empty entrypoint stays empty.
    """
    fields: dict[str, object] = {}
    if entrypoint := read_command(service, "entrypoint"):
        fields["entrypoint"] = entrypoint
    elif entrypoint is not None:
        fields["image_entrypoint"] = False
    if command := read_command(service, "command"):
        fields["cmd"] = command
    if service.read_flag("tty"):
        fields["tty"] = True
    if ports := _read_exposed_ports(service):
        fields[EXPOSE] = ports
    return fields


def read_command(part: ComposeSection, key: str) -> list[str] | None:
    """Return a command that is a text or a list, or None if it is missing or wrong."""
    node = part.take(key)
    if node is None:
        return None
    if isinstance(node, Scalar):
        try:
            return limits.split_shell_command(node.text)
        except ValueError as error:
            part.notes.record_error(
                part.format_path(key), node.mark, f"no command: {error}", "close the quotes, or write a list"
            )
            return None
    arguments = extract_text_list(node)
    if arguments is None:
        part.notes.record_error(part.format_path(key), node.mark, "a command is a text or a list of words")
    return arguments


def _read_exposed_ports(service: ComposeSection) -> list[int]:
    ports: set[int] = set()
    for row in service.read_scalars(EXPOSE):
        match = _EXPOSED.fullmatch(row.text)
        first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
        reason = ""
        if match is None or not 0 < first <= last <= MAX_PORT:
            reason = "it is no port, such as 8080 or 8000-8010/tcp"
        elif (match[3] or "tcp").lower() != "tcp":
            reason = "only TCP ports are noted; other services reach it all the same"
        elif len(ports) + last - first >= EXPOSED_MAX:
            reason = f"at most {EXPOSED_MAX} ports are noted; other services reach them all the same"
        if reason:
            service.notes.record_difference(
                service.format_path(EXPOSE), row.mark, f"{row.text[:30]!r}: {reason}"
            )
        else:
            ports.update(range(first, last + 1))
    return sorted(ports)
