"""Looks at, reads, writes and deletes files below one folder, which it never leaves.

An interpreter without packages (`-I -S`) runs this program, so its modules use only the standard library. It also runs
in a container of its own, which gets their text. The only argument is a JSON document: the `act`, its `words`, and the
`root`. In place of the root it may name a `process`, whose root that is, and the control group to which it `belongs`.
For a process without a control group, `belongs_in` names the file in its /proc folder that must contain this name.
With `ids`, the program works as that user and group; with `user`, as that one of the process. `home` replaces the
user's home folder. `room` has the most bytes that it may write, and what limits them. With
`space_socket`, it reserves them there instead.

The first line of the output is a JSON document, too: the facts, or {"error": {"code", "detail"}}. Content follows it.
Lines on stderr name what was left out.

The file systems of the kernel, such as /proc, stay closed: their links lead anywhere.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from typing import IO, Any, Final

from workers.storage.browse.account import account_of, outer_id
from workers.storage.browse.agent import offer_agent
from workers.storage.browse.editor import edit
from workers.storage.browse.packer import packed, read_on
from workers.storage.browse.sftp import Server
from workers.storage.browse.space import Space, open_space
from workers.storage.browse.tree import (
    CHUNK_BYTES,
    FOLDER,
    Facts,
    Fault,
    FolderEntry,
    Order,
    Tree,
    bottom_up,
    facts,
    shown,
)
from workers.storage.browse.unpacker import Rules, unpacked

OF_KERNEL: Final = frozenset(
    (
        *("binfmt_misc", "bpf", "cgroup", "cgroup2", "configfs", "debugfs", "devpts", "efivarfs", "fusectl"),
        *("mqueue", "proc", "pstore", "securityfs", "selinuxfs", "sysfs", "tracefs"),
    )
)


def look(tree: Tree, path: str, first: int, most: int) -> Facts:
    """Return the facts about a file. For a folder, add `total` and some of its entries, folders first."""
    place = tree.existing(path)
    if place.kind != "folder":
        return facts(place)
    handle = os.open(place.name, FOLDER, dir_fd=place.folder)
    with os.scandir(handle) as found:
        names = sorted(
            (not one.is_dir(follow_symlinks=False), one.name.casefold(), one.name) for one in found
        )
    entries = []
    for _, _, name in names[first : first + most]:
        with suppress(FileNotFoundError):  # it has just been deleted
            status = os.stat(name, dir_fd=handle, follow_symlinks=False)  # noqa: PTH116
            entries.append(facts(FolderEntry(handle, name, status)))
    return facts(place) | {"total": len(names), "entries": entries}


def content(tree: Tree, path: str, first: int, most: int) -> tuple[Facts, Iterator[bytes]]:
    """Return the facts about a file, and at most `most` bytes of its content from `first` on; all if `most` is 0."""
    place = tree.existing(path)
    if place.kind != "file":
        raise Fault("not_a_file", f"{path} is no file")
    handle = place.open()
    size = max(0, os.fstat(handle).st_size - first)
    size = min(size, most) if most else size
    os.lseek(handle, first, os.SEEK_SET)
    return facts(place) | {"bytes": size}, read_on(handle, size, path)


def delete(tree: Tree, path: str) -> Facts:
    """Delete a file, a link, or a folder with its content."""
    place = tree.existing(path, follow=False)
    if place.name == ".":
        raise Fault("not_deleted", f"{path} cannot be deleted")
    for entry in bottom_up(place):
        remove = os.rmdir if entry.kind == "folder" else os.unlink
        remove(entry.name, dir_fd=entry.folder)
    return facts(place) if place.kind != "link" else {"name": place.name, "type": "link"}


def make(tree: Tree, path: str) -> Facts:
    """Make a folder, which belongs to the owner of the folder above it."""
    place = tree.find(path)
    if place.status is not None:
        raise Fault("exists", f"{path} exists")
    os.mkdir(place.name, 0o755, dir_fd=place.folder)
    if os.geteuid() == 0:
        above = os.fstat(place.folder)
        os.chown(place.name, above.st_uid, above.st_gid, dir_fd=place.folder, follow_symlinks=False)
    return facts(tree.existing(path))


def tree_of(document: Order) -> Tree:
    """Open the folder that the document names."""
    if "root" in document:
        return Tree(os.open(document["root"], FOLDER))
    # An open folder of /proc belongs to one process for ever, although another one may get its number.
    process = os.open(f"/proc/{int(document['process'])}", FOLDER)

    def lines(name: str) -> list[str]:
        handle = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=process)
        with os.fdopen(handle, encoding="utf-8", errors="replace") as file:
            return file.readlines()

    if not any(document["belongs"] in line for line in lines(document.get("belongs_in", "cgroup"))):
        raise Fault("gone", "it does not run")
    closed = set()
    for line in lines("mountinfo"):
        mount, _, kind = line.partition(" - ")
        if kind.partition(" ")[0] in OF_KERNEL:
            major, _, minor = mount.split()[2].partition(":")
            closed.add(os.makedev(int(major), int(minor)))
    root = os.open("root", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=process)
    return Tree(root, frozenset(closed))


class Output:
    """The output of the program: one line with the facts, and then content."""

    def __init__(self, file: IO[bytes]) -> None:
        self.file = file
        self._told = False
        self.code = 0

    def say(self, document: Mapping[str, object], chunks: Iterable[bytes] = ()) -> None:
        """Write the first line, and the content after it."""
        self._told = True
        self.file.write(json.dumps(document).encode() + b"\n")
        self.file.writelines(chunks)
        self.file.flush()

    def leave_out(self, text: str) -> None:
        """Say that something is missing in the content."""
        self.code = 1
        sys.stderr.write(f"{text}\n")

    def refuse(self, fault: Fault) -> None:
        """Say why the work is not possible, or why it ended early."""
        if self._told:
            self.leave_out(str(fault))
        else:
            self.say({"error": {"code": fault.code, "detail": str(fault)}})
        self.code = 1


def work(document: Order, out: Output) -> None:
    """Do what the document says."""
    # The socket is out of reach once the program has become the workload's user.
    with closing(open_space(document.get("space_socket", ""), document.get("room"))) as space:
        _dispatch(document, out, space)


def _dispatch(document: Order, out: Output, space: Space) -> None:
    tree = tree_of(document)
    home = document.get("home", "")
    if "user" in document:
        account, process = account_of(tree, document["user"]), document["process"]
        _become(
            outer_id(process, "uid", account.uid), [outer_id(process, "gid", gid) for gid in account.gids]
        )
        home = home or account.home
    elif ids := document.get("ids"):
        _become(ids[0], ids[1:])
    act, words = document["act"], document["words"]
    path = words[0] if words else "/"
    numbers = [int(word) for word in words[1:]]
    if act == "look":
        out.say(look(tree, path, *numbers))
    elif act == "read":
        out.say(*content(tree, path, *numbers))
    elif act == "pack":
        out.say(*packed(tree, path, out.leave_out))
    elif act == "unpack":
        user = (numbers[0], numbers[1]) if numbers[1:] and "root" in document else None  # of a restored file
        out.say(unpacked(tree, path, sys.stdin.buffer, Rules(space=space, user=user), out.leave_out))
    elif act == "delete":
        out.say(delete(tree, path))
    elif act == "folder":
        out.say(make(tree, path))
    elif act == "edit":
        edit(tree.root, sys.stdin.buffer, out.say)
    elif act == "sftp":
        os.umask(0o022)
        out.say({})
        Server(tree, _folder_or_top(tree, home), space).serve(sys.stdin.buffer, out.file)
    elif act == "agent":
        offer_agent(tree, out.say)
    else:
        raise Fault("unknown_act", f"there is no {act!r}")


def _become(uid: int, gids: list[int]) -> None:
    os.setgroups(gids[1:])
    os.setgid(gids[0])
    os.setuid(uid)


def _folder_or_top(tree: Tree, path: str) -> str:
    with suppress(Fault, OSError):
        if tree.find(path).kind == "folder":
            return path
    return "/"


def run(work: Callable[[Any, Output], None]) -> int:
    """Do the work of the first argument, and return the exit code."""
    file = os.fdopen(os.dup(1), "wb", buffering=CHUNK_BYTES)
    out = Output(file)
    try:
        try:
            work(json.loads(sys.argv[1]), out)
        except Fault as fault:
            out.refuse(fault)
        except BrokenPipeError:
            raise
        except OSError as error:
            said = (
                f"{shown(str(error.filename))}: {error.strerror}" if error.filename else str(error.strerror)
            )
            out.refuse(Fault("failed", said))
        file.flush()
    except BrokenPipeError:
        os._exit(1)  # nobody listens
    return out.code


def main() -> int:
    """Do the work of the first argument."""
    return run(work)
