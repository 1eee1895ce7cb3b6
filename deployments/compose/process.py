"""Read the programs of a service: its command, terminal and listening ports, and its start and stop hooks."""

import re
from collections.abc import Mapping as Variables
from typing import Final

from deployments.compose.allowance_notes import record_needed_allowance
from deployments.compose.environment import read_environment
from deployments.compose.notes import ComposeSection, extract_text_list
from deployments.ensemble import limits
from deployments.ensemble.fields.endpoint import MAX_PORT
from deployments.ensemble.text.tree import Mapping, Scalar, describe_node_type
from deployments.ensemble.workload.hooks import HOOKS, POST_START, PRE_START
from deployments.ensemble.workload.model import EXPOSE

EXPOSED_MAX: Final = 1_000
_EXPOSED: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE)

_COMMON: Final = frozenset({"command", "user", "privileged", "working_dir", "environment"})
_ONCE: Final = "for a single run, make it a service and wait for `service_completed_successfully`"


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


def read_hooks(
    service: ComposeSection, environ: Variables[str, str], *, replicas: int, restarts: bool
) -> dict[str, object]:
    """Return the members of the execution, and note where hooks run more often than in Compose."""
    fields: dict[str, object] = {}
    for key in HOOKS:
        hooks = []
        for path, item in service.read_list(key):
            if not isinstance(item, Mapping):
                service.notes.record_error(
                    path,
                    item.mark,
                    f"a hook is a map, not {describe_node_type(item)}",
                    "write `- command: ..`",
                )
                continue
            hook = ComposeSection(service.notes, path, item)
            hooks.append(_read_hook(hook, key, environ, service.read_text("image")))
            if key == PRE_START and not hook.read_flag("per_replica") and replicas > 1:
                service.notes.record_difference(
                    path, item.mark, f"it runs before each of the {replicas} replicas, and not once", _ONCE
                )
            hook.report_unread_fields(
                known_fields=_COMMON | {"image", "per_replica"} if key == PRE_START else _COMMON
            )
        if hooks:
            fields[key] = hooks
            if restarts and key in (PRE_START, POST_START):
                service.record_difference(key, "it also runs when the service restarts after a crash")
    return fields


def _read_hook(
    hook: ComposeSection, key: str, environ: Variables[str, str], own_image: str
) -> dict[str, object]:
    image = hook.read_text("image") if key == PRE_START else ""
    command = read_command(hook, "command")
    if not command and key != PRE_START:
        hook.notes.record_error(hook.path, hook.node.mark, "the hook has no command", "write `command: ..`")
    fields = {
        "cmd": command,
        # The service's own name may stand for the image that is built for it.
        "image": "" if image == own_image else image,
        "user": hook.read_text("user").strip(),
        "working_directory": hook.read_text("working_dir").strip(),
        "environment": read_environment(hook, lambda name: None, environ),
        "privileged": hook.read_flag("privileged"),
    }
    if fields["privileged"]:
        record_needed_allowance(hook, "privileged", "privileged")
    return {name: value for name, value in fields.items() if value}
