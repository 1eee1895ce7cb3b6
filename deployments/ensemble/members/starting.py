"""Read how the program of a container starts and stops: its terminal, its entrypoint, and the hooks around it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from deployments.ensemble import fragments
from deployments.ensemble.members.fields import Fields, Shape, fields, text_of
from deployments.ensemble.names import ENVIRONMENT, is_image
from deployments.ensemble.text.tree import SECRETS, Scalar

TTY: Final = "tty"
# An empty `entrypoint` has always meant the image's, so leaving that out needs a member of its own.
IMAGE_ENTRYPOINT: Final = "image_entrypoint"
PRE_START, POST_START, PRE_STOP = HOOKS = ("pre_start", "post_start", "pre_stop")
HOOKS_MAX: Final = 20
# The longest time for the hooks before a start or after it, and the least that those before a stop get.
HOOK_MAX_S: Final = 3_600.0
PRE_STOP_LEAST_S: Final = 30.0
_INSIDE: fragments.Schema = {
    "cmd": fragments.items(fragments.ANY_TEXT, "the command, word by word"),
    "environment": fragments.items(fragments.TEXT, "KEY=VALUE entries beyond those of the container"),
    "user": {"type": ["string", "integer"]},
    "working_directory": fragments.TEXT,
    "privileged": {"type": "boolean", "description": "refused unless the node's owner allows it"},
}
_BEFORE: fragments.Schema = _INSIDE | {"image": fragments.text("default: that of the container")}
_MEANT: Final = {"command": "did you mean `cmd`?", "working_dir": "did you mean `working_directory`?"}
MEMBERS: fragments.Schema = {
    PRE_START: fragments.items(
        fragments.members(_BEFORE, "a hook"), "docker: commands before each start, in containers of their own"
    ),
    POST_START: fragments.items(
        fragments.members(_INSIDE, "a hook", "cmd"), "docker: commands inside the container after each start"
    ),
    PRE_STOP: fragments.items(
        fragments.members(_INSIDE, "a hook", "cmd"),
        "docker: commands inside the container before its stop signal",
    ),
    TTY: {"type": "boolean", "description": "docker: its program runs in a terminal; default: false"},
    IMAGE_ENTRYPOINT: {
        "type": "boolean",
        "description": "docker: without `entrypoint`, that of the image runs; default: true",
    },
}


@dataclass(frozen=True, slots=True)
class Hook:
    """One hook. Those of a `kind` are numbered from 1."""

    kind: str
    number: int
    cmd: Sequence[str] = ()
    environment: Sequence[str] = ()
    user: str = ""
    working_directory: str = ""
    privileged: bool = False
    image: str = ""

    def __str__(self) -> str:
        return f"{self.kind} hook {self.number}"

    @property
    def name(self) -> str:
        """A word for names of files and containers."""
        return f"{self.kind}-{self.number}"


def hooks_of(params: Mapping[str, Any], kind: str) -> list[Hook]:
    """Return an execution's hooks of one kind, in their order."""
    return [Hook(kind, number, **members) for number, members in enumerate(params.get(kind) or (), 1)]


def read_starting(execution: Fields) -> dict[str, object]:
    """Return the members that differ from their defaults."""
    found: dict[str, object] = {}
    if execution.boolean(TTY):
        found[TTY] = True
    if execution.boolean(IMAGE_ENTRYPOINT) is False:
        found[IMAGE_ENTRYPOINT] = False
    for kind in HOOKS:
        rows = execution.rows(kind, hint="write `- cmd: [..]` for each hook")
        if len(rows) > HOOKS_MAX:
            execution.error(kind, f"more than {HOOKS_MAX} hooks", "join some of them in a script")
        shape = Shape("a hook", (_BEFORE if kind == PRE_START else _INSIDE).keys(), hints=_MEANT)
        listed = (fields(execution.context, shape, item, path) for path, item in rows[:HOOKS_MAX])
        if hooks := [_hook(one, kind) for one in listed if one is not None]:
            found[kind] = hooks
    return found


def _hook(one: Fields, kind: str) -> dict[str, object]:
    hint = 'write `cmd: ["sh", "-c", "..."]`'
    words = [text_of(one.context, item, path, may_be_empty=True) for path, item in one.rows("cmd", hint=hint)]
    if not words and kind != PRE_START and not isinstance(one.find("cmd"), Scalar):
        one.error("cmd", "a hook needs `cmd`", hint)
    image = one.text("image") if kind == PRE_START else ""
    if image and not is_image(image):
        one.error("image", f"{image[:80]!r} is no image name", "registry/name:tag, the name in small letters")
    found = {
        "cmd": words,
        "environment": _variables(one),
        "user": one.text("user"),
        "working_directory": one.text("working_directory"),
        "privileged": one.boolean("privileged"),
        "image": image,
    }
    return {key: value for key, value in found.items() if value}


def _variables(one: Fields) -> list[str]:
    found = []
    for path, item in one.rows("environment", hint="write `- KEY=VALUE` for each variable"):
        if isinstance(item, Scalar) and item.tag == SECRETS:
            hint = "give the variable to the container: its hooks get it, too"
            one.report.error(path, item.mark, "a hook cannot name a secret", hint)
            continue
        text = text_of(one.context, item, path)
        name, equals, _ = text.partition("=")
        if text and not (equals and ENVIRONMENT.fullmatch(name)):
            one.report.error(path, item.mark, f"{text[:80]!r} is not KEY=VALUE", "the key has no spaces")
        found.append(text)
    return found
