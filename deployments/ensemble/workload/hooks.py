"""Commands that run before and after the start of a container, and before its stop."""

from dataclasses import dataclass
from typing import Final, Self

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import FieldType, Record, declare_field
from deployments.ensemble.names import is_image
from deployments.ensemble.text.tree import Scalar
from deployments.ensemble.workload import options

PRE_START, POST_START, PRE_STOP = HOOKS = ("pre_start", "post_start", "pre_stop")
HOOKS_MAX: Final = 20
# The longest time for the hooks before a start or after it, and the least that those before a stop get.
HOOK_MAX_S: Final = 3_600.0
PRE_STOP_MIN_S: Final = 30.0
SHELL: Final = '["sh", "-c", "..."]'


@dataclass(frozen=True, kw_only=True)
class LifecycleHook(Record):
    """A command inside the container. Its workload gives it its `kind`, and a `number` from 1 on."""

    WHAT = "a hook"
    HINTS = {"command": "did you mean `cmd`?", "working_dir": "did you mean `working_directory`?"}

    kind: str = ""
    number: int = 0
    cmd: tuple[str, ...] = declare_field(
        field_types.command_list(SHELL), "the command and its arguments, as a list"
    )
    environment: tuple[str, ...] = declare_field(
        options.make_variables_type(
            "a hook cannot name a secret", "give the variable to the container: its hooks get it, too"
        ),
        "KEY=VALUE entries beyond those of the container",
    )
    user: str = declare_field(options.USER, "the user who runs the hook, by name or id")
    working_directory: str = declare_field(field_types.text(), "the folder in which the hook starts")
    privileged: bool = declare_field(
        field_types.flag(), "run in privileged mode, which the node's owner must allow"
    )

    def __str__(self) -> str:
        return f"{self.kind} hook {self.number}"

    @property
    def name(self) -> str:
        """A word for names of files and containers."""
        return f"{self.kind}-{self.number}"

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report one without a command."""
        if not self.cmd and not isinstance(reader.find("cmd"), Scalar):
            reader.error("cmd", "a hook needs `cmd`", f"write `cmd: {SHELL}`")
        return self


@dataclass(frozen=True, kw_only=True)
class PreStartHook(LifecycleHook):
    """A command in a container of its own. Without `cmd`, that of its image runs."""

    image: str = declare_field(
        field_types.text(
            TextRule(is_image, "registry/name:tag, the name in small letters", "is no image name")
        ),
        "the image in which the hook runs; default: the container's image",
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Accept one without a command."""
        return self


def make_hook_list_type[Inner: Record](kind: type[Inner]) -> FieldType[tuple[Inner, ...]]:
    """A list of hooks."""
    list_type = field_types.record_list(kind, hint="write `- cmd: [..]` for each hook")
    return field_types.with_max_length(
        list_type, HOOKS_MAX, f"more than {HOOKS_MAX} hooks", "join some of them in a script"
    )
