"""Finds a user in the files of a container, as the engine does for a command in it."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from workers.storage.browse.tree import Fault, Tree, shown

TABLE_MAX_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class Account:
    """The ids of a user inside a container, with the main group first, and the home folder."""

    uid: int
    gids: tuple[int, ...]
    home: str


def account_of(tree: Tree, user: str) -> Account:
    """Return the account that `USER[:GROUP]` means; each may be a name or a number, and an empty one is root."""
    name, _, group = user.partition(":")
    name = name or "0"
    known = next((row for row in table(tree, "/etc/passwd") if name in (row[0], row[2]) and row[5:]), None)
    if known is None and not name.isdecimal():
        raise Fault("not_found", f"the container has no user {shown(name)}")
    uid, home = (int(known[2]), known[5]) if known else (int(name), "/")
    groups = table(tree, "/etc/group")
    if not group:
        further = (int(row[2]) for row in groups if known and known[0] in row[3].split(","))
        return Account(uid, (int(known[3]) if known and known[3].isdecimal() else 0, *further), home)
    gid = next((row[2] for row in groups if row[0] == group), group)
    if not gid.isdecimal():
        raise Fault("not_found", f"the container has no group {shown(group)}")
    return Account(uid, (int(gid),), home)


def table(tree: Tree, path: str) -> list[list[str]]:
    """Return the rows of /etc/passwd or /etc/group; none if the file is missing."""
    with suppress(Fault, OSError), os.fdopen(tree.existing(path).open(), "rb") as file:
        rows = (line.split(":") for line in os.fsdecode(file.read(TABLE_MAX_BYTES)).splitlines())
        return [row for row in rows if row[3:] and row[2].isdecimal()]
    return []


def outer_id(process: int, kind: str, inner: int) -> int:
    """Return the number that this program has for a `uid` or `gid` of a process, whose engine may remap them."""
    if os.path.samefile(f"/proc/{process}/ns/user", "/proc/self/ns/user"):  # noqa: PTH121
        return inner
    with open(f"/proc/{process}/{kind}_map", encoding="ascii") as lines:  # noqa: PTH123
        for first, outer, count in (map(int, line.split()) for line in lines):
            if first <= inner < first + count:
                return outer + inner - first
    raise Fault("not_found", f"the container has no {kind} {inner}")
