"""Read the hooks of a service: `pre_start`, `post_start` and `pre_stop`."""

from __future__ import annotations

from collections.abc import Mapping as Variables
from typing import Final

from deployments.spec.ensemble.text.tree import Mapping, kind
from deployments.spec.ensemble.workload.hooks import HOOKS, POST_START, PRE_START
from deployments.spec.translate.allowed import to_allow
from deployments.spec.translate.environment import read_environment
from deployments.spec.translate.notes import Section
from deployments.spec.translate.starting.process import read_words

_COMMON: Final = frozenset({"command", "user", "privileged", "working_dir", "environment"})
_ONCE: Final = "for a single run, make it a service and wait for `service_completed_successfully`"


def read_hooks(
    service: Section, environ: Variables[str, str], *, copies: int, restarts: bool
) -> dict[str, object]:
    """Return the members of the execution, and note where hooks run more often than in Compose."""
    found: dict[str, object] = {}
    for key in HOOKS:
        hooks = []
        for path, item in service.rows(key):
            if not isinstance(item, Mapping):
                service.notes.refuse(
                    path, item.mark, f"a hook is a map, not {kind(item)}", "write `- command: ..`"
                )
                continue
            one = Section(service.notes, path, item)
            hooks.append(_hook(one, key, environ, service.text("image")))
            if key == PRE_START and not one.true("per_replica") and copies > 1:
                service.notes.lost(
                    path, item.mark, f"it runs before each of the {copies} copies, and not once", _ONCE
                )
            one.rest(known=_COMMON | {"image", "per_replica"} if key == PRE_START else _COMMON)
        if hooks:
            found[key] = hooks
            if restarts and key in (PRE_START, POST_START):
                service.lost(key, "it also runs when the service restarts after a crash")
    return found


def _hook(one: Section, key: str, environ: Variables[str, str], own_image: str) -> dict[str, object]:
    image = one.text("image") if key == PRE_START else ""
    command = read_words(one, "command")
    if not command and key != PRE_START:
        one.notes.refuse(one.path, one.node.mark, "the hook has no command", "write `command: ..`")
    found = {
        "cmd": command,
        # The service's own name may stand for the image that is built for it.
        "image": "" if image == own_image else image,
        "user": one.text("user").strip(),
        "working_directory": one.text("working_dir").strip(),
        "environment": read_environment(one, lambda name: None, environ),
        "privileged": one.true("privileged"),
    }
    if found["privileged"]:
        to_allow(one, "privileged", "privileged")
    return {name: value for name, value in found.items() if value}
