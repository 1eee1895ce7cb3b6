"""Read what happens to an allocation when its volumes are backed up."""

from __future__ import annotations

import posixpath
from typing import Final

from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.fields import Fields, Shape, read_duration
from deployments.spec.ensemble.model import BackupSpec

LONGEST_S: Final = 6 * 3600
MEMBERS: Final[fragments.Schema] = {
    "command": fragments.items(fragments.TEXT, "runs inside first; the backup fails unless it exits with 0"),
    "timeout": fragments.duration("how long the command may take; default: 10m"),
    "pause": {
        "type": "boolean",
        "default": False,
        "description": "freeze it while the last changes are read",
    },
    "leave_out": fragments.items(fragments.TEXT, "the mount points of volumes that get no backup"),
}
SCHEMA: Final = fragments.members(MEMBERS, "how its volumes are backed up")
_SHAPE: Final = Shape("backup", MEMBERS.keys())


def read_backup(top: Fields, executor: str) -> BackupSpec | None:
    """Return the member `backup`, or None if it is missing."""
    given = top.child("backup", _SHAPE)
    if given is None:
        return None
    spec = BackupSpec(
        command=given.texts("command"),
        timeout_ns=read_duration(given, "timeout", most_s=LONGEST_S) or 0,
        pause=bool(given.boolean("pause")),
        leave_out=tuple(map(posixpath.normpath, given.texts("leave_out"))),
    )
    if spec.pause and executor not in ("docker", ""):
        given.error("pause", f"the executor {executor} cannot pause", "let a `command` write a dump instead")
    if spec.timeout_ns and not spec.command:
        given.error("timeout", "there is no command that it could limit", "add `command`, or leave it out")
    for path in spec.leave_out:
        if not path.startswith("/"):
            given.error(
                "leave_out", f"{path[:60]!r} is no mount point", "write the path inside, such as /cache"
            )
    return spec
