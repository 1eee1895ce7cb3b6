"""Read the hooks of a service: `pre_start`, `post_start` and `pre_stop`."""

from collections.abc import Mapping as Variables
from typing import Final

from deployments.compose.allowance_notes import record_needed_allowance
from deployments.compose.environment import read_environment
from deployments.compose.notes import ComposeSection
from deployments.compose.process import read_command
from deployments.ensemble.text.tree import Mapping, describe_node_type
from deployments.ensemble.workload.hooks import HOOKS, POST_START, PRE_START

_COMMON: Final = frozenset({"command", "user", "privileged", "working_dir", "environment"})
_ONCE: Final = "for a single run, make it a service and wait for `service_completed_successfully`"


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
