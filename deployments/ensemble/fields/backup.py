"""The command and the pause of an allocation for the backups of its volumes."""

import posixpath
from dataclasses import dataclass, replace
from typing import Final, Self

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import Spec, declare_field
from node.machines.rules.executors import get_abilities

LONGEST_S: Final = 6 * 3600


@dataclass(frozen=True)
class BackupSpec(Spec):
    """The member `backup` of an allocation."""

    WHAT = "backup"

    command: tuple[str, ...] = declare_field(
        field_types.text_list(), "a command that runs in the workload before the backup, and must exit with 0"
    )
    timeout_ns: int = declare_field(
        field_types.duration_with_default("how long the command may take; default: 10m", max_s=LONGEST_S),
        key="timeout",
    )
    pause: bool = declare_field(
        field_types.flag(), "pause the service while the backup reads the last changes", always=True
    )
    leave_out: tuple[str, ...] = declare_field(
        field_types.text_list(), "the mount points of volumes that get no backup"
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        executor, leave_out = reader.context.within.executor, tuple(map(posixpath.normpath, self.leave_out))
        if self.pause and executor and not get_abilities(executor).can_pause:
            reader.error(
                "pause", f"the executor {executor} cannot pause", "let a `command` write a dump instead"
            )
        if self.timeout_ns and not self.command:
            reader.error(
                "timeout", "there is no command that it could limit", "add `command`, or leave it out"
            )
        for path in (path for path in leave_out if not path.startswith("/")):
            reader.error(
                "leave_out", f"{path[:60]!r} is no mount point", "write the path inside, such as /cache"
            )
        return replace(self, leave_out=leave_out)
