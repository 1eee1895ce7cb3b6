"""Finds a user in the files of a container, as the engine does for a command in it."""

import os
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from workers.browse.tree import FileOperationError, Tree, format_file_name

TABLE_MAX_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class ContainerAccount:
    """The ids of a user inside a container, with the main group first, and the home folder."""

    uid: int
    gids: tuple[int, ...]
    home: str


def resolve_container_account(tree: Tree, user: str) -> ContainerAccount:
    """Return the account that `USER[:GROUP]` means; each may be a name or a number, and an empty one is root."""
    name, _, group = user.partition(":")
    name = name or "0"
    passwd_row = next(
        (row for row in read_account_table(tree, "/etc/passwd") if name in (row[0], row[2]) and row[5:]), None
    )
    if passwd_row is None and not name.isdecimal():
        raise FileOperationError("not_found", f"the container has no user {format_file_name(name)}")
    uid, home = (int(passwd_row[2]), passwd_row[5]) if passwd_row else (int(name), "/")
    groups = read_account_table(tree, "/etc/group")
    if not group:
        extra_gids = (int(row[2]) for row in groups if passwd_row and passwd_row[0] in row[3].split(","))
        return ContainerAccount(
            uid, (int(passwd_row[3]) if passwd_row and passwd_row[3].isdecimal() else 0, *extra_gids), home
        )
    gid = next((row[2] for row in groups if row[0] == group), group)
    if not gid.isdecimal():
        raise FileOperationError("not_found", f"the container has no group {format_file_name(group)}")
    return ContainerAccount(uid, (int(gid),), home)


def read_account_table(tree: Tree, path: str) -> list[list[str]]:
    """Return the rows of /etc/passwd or /etc/group; none if the file is missing."""
    with suppress(FileOperationError, OSError), os.fdopen(tree.require_entry(path).open(), "rb") as file:
        rows = (line.split(":") for line in os.fsdecode(file.read(TABLE_MAX_BYTES)).splitlines())
        return [row for row in rows if row[3:] and row[2].isdecimal()]
    return []


def map_id_to_host(process: int, kind: str, inner: int) -> int:
    """Return the number that this program has for a `uid` or `gid` of a process, whose engine may remap them."""
    if os.path.samefile(f"/proc/{process}/ns/user", "/proc/self/ns/user"):  # noqa: PTH121
        return inner
    with open(f"/proc/{process}/{kind}_map", encoding="ascii") as lines:  # noqa: PTH123
        for first, outer, count in (map(int, line.split()) for line in lines):
            if first <= inner < first + count:
                return outer + inner - first
    raise FileOperationError("not_found", f"the container has no {kind} {inner}")
