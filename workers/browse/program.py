"""Looks at, reads, writes and deletes files below one folder, which it never leaves.

An interpreter without packages (`-I -S`) runs this program, so its modules use only the standard library. It also runs
in a container of its own, which gets their text. The only argument is a JSON document: the `act`, its `words`, and the
`root`. In place of the root it may name a `process`, whose root that is, and the control group to which it `belongs`.
For a process without a control group, `belongs_in` names the file in its /proc folder that must contain this name.
With `ids`, the program works as that user and group; with `user`, as that one of the process. `home` replaces the
user's home folder. `room` has the most bytes that it may write, and what limits them. With
`space_socket`, it reserves them there instead. The relative paths of a scan begin in `workdir`, which a look
at the root reports. A further word of `pack` or `read` asks for finished files: it is their time to settle, in ms.
The files and folders in `withheld` are listed, but never read.

The first line of the output is a JSON document, too: the facts, or {"error": {"code", "detail"}}. Content follows it.
Lines on stderr name what was left out.

The file systems of the kernel, such as /proc, stay closed: their links lead anywhere.
"""

import json
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from typing import IO, Any, Final

from workers.browse.account import map_id_to_host, resolve_container_account
from workers.browse.agent import serve_ssh_agent
from workers.browse.editor import serve_edit_requests
from workers.browse.finder import find_tree_files, read_find_request
from workers.browse.packer import pack_tree_path, read_file_chunks, read_finished_file
from workers.browse.scanner import scan_results
from workers.browse.sftp import SftpServer
from workers.browse.space import Space, open_space
from workers.browse.tree import (
    CHUNK_BYTES,
    FOLDER,
    FileFacts,
    FileOperationError,
    FileRequest,
    FolderEntry,
    Tree,
    build_file_facts,
    format_file_name,
    walk_bottom_up,
)
from workers.browse.unpacker import UnpackOptions, unpack_into_tree

KERNEL_FILE_SYSTEMS: Final = frozenset(
    (
        *("binfmt_misc", "bpf", "cgroup", "cgroup2", "configfs", "debugfs", "devpts", "efivarfs", "fusectl"),
        *("mqueue", "proc", "pstore", "securityfs", "selinuxfs", "sysfs", "tracefs"),
    )
)


def inspect_tree_path(tree: Tree, path: str, first: int, limit: int) -> FileFacts:
    """Return the facts about a file. For a folder, add `total` and some of its entries, folders first."""
    place = tree.require_entry(path)
    if place.kind != "folder":
        return build_file_facts(place)
    handle = os.open(place.name, FOLDER, dir_fd=place.folder)
    with os.scandir(handle) as children:
        names = sorted(
            (not child.is_dir(follow_symlinks=False), child.name.casefold(), child.name) for child in children
        )
    entries = []
    for _, _, name in names[first : first + limit]:
        with suppress(FileNotFoundError):  # it has just been deleted
            status = os.stat(name, dir_fd=handle, follow_symlinks=False)  # noqa: PTH116
            entries.append(build_file_facts(FolderEntry(handle, name, status)))
    return build_file_facts(place) | {"total": len(names), "entries": entries}


def read_file_range(
    tree: Tree, path: str, first: int, limit: int, settle_ms: int = 0
) -> tuple[FileFacts, Iterator[bytes]]:
    """Return the facts about a file, and at most `limit` bytes of its content from `first` on; all if `limit` is 0."""
    place = tree.require_entry(path)
    if place.kind != "file":
        raise FileOperationError("not_a_file", f"{path} is no file")
    tree.require_readable(place, path)
    handle = place.open()
    if settle_ms:
        size, chunks = read_finished_file(handle, path, settle_ms / 1000)
        return build_file_facts(place) | {"bytes": size}, chunks
    size = max(0, os.fstat(handle).st_size - first)
    size = min(size, limit) if limit else size
    os.lseek(handle, first, os.SEEK_SET)
    return build_file_facts(place) | {"bytes": size}, read_file_chunks(handle, size, path)


def delete_tree_path(tree: Tree, path: str) -> FileFacts:
    """Delete a file, a link, or a folder with its content."""
    place = tree.require_entry(path, follow=False)
    if place.name == ".":
        raise FileOperationError("not_deleted", f"{path} cannot be deleted")
    for entry in walk_bottom_up(place):
        remove = os.rmdir if entry.kind == "folder" else os.unlink
        remove(entry.name, dir_fd=entry.folder)
    return build_file_facts(place) if place.kind != "link" else {"name": place.name, "type": "link"}


def create_tree_folder(tree: Tree, path: str) -> FileFacts:
    """Make a folder, which belongs to the owner of the folder above it."""
    place = tree.resolve(path)
    if place.status is not None:
        raise FileOperationError("exists", f"{path} exists")
    os.mkdir(place.name, 0o755, dir_fd=place.folder)
    if os.geteuid() == 0:
        above = os.fstat(place.folder)
        os.chown(place.name, above.st_uid, above.st_gid, dir_fd=place.folder, follow_symlinks=False)
    return build_file_facts(tree.require_entry(path))


def open_requested_tree(document: FileRequest) -> Tree:
    """Open the folder that the document names."""
    if "root" in document:
        return Tree(os.open(document["root"], FOLDER))
    # An open folder of /proc belongs to one process for ever, although another one may get its number.
    process = os.open(f"/proc/{int(document['process'])}", FOLDER)

    def read_proc_lines(name: str) -> list[str]:
        handle = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=process)
        with os.fdopen(handle, encoding="utf-8", errors="replace") as file:
            return file.readlines()

    if not any(document["belongs"] in line for line in read_proc_lines(document.get("belongs_in", "cgroup"))):
        raise FileOperationError("gone", "it does not run")
    closed = set()
    for line in read_proc_lines("mountinfo"):
        mount, _, kind = line.partition(" - ")
        if kind.partition(" ")[0] in KERNEL_FILE_SYSTEMS:
            major, _, minor = mount.split()[2].partition(":")
            closed.add(os.makedev(int(major), int(minor)))
    root = os.open("root", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=process)
    return Tree(root, frozenset(closed))


class ProgramOutput:
    """The output of the program: one line with the facts, and then content."""

    def __init__(self, file: IO[bytes]) -> None:
        self.file = file
        self._responded = False
        self.code = 0

    def respond(self, document: Mapping[str, object], chunks: Iterable[bytes] = ()) -> None:
        """Write the first line, and the content after it."""
        self._responded = True
        self.file.write(json.dumps(document).encode() + b"\n")
        self.file.writelines(chunks)
        self.file.flush()

    def report_omission(self, text: str) -> None:
        """Say that something is missing in the content."""
        self.code = 1
        sys.stderr.write(f"{text}\n")

    def refuse(self, error: FileOperationError) -> None:
        """Say why the work is not possible, or why it ended early."""
        if self._responded:
            self.report_omission(str(error))
        else:
            self.respond({"error": {"code": error.code, "detail": str(error)}})
        self.code = 1


def serve_file_request(document: FileRequest, out: ProgramOutput) -> None:
    """Do what the document says."""
    # The socket is out of reach once the program has become the workload's user.
    with closing(open_space(document.get("space_socket", ""), document.get("room"))) as space:
        _dispatch(document, out, space)


def _dispatch(document: FileRequest, out: ProgramOutput, space: Space) -> None:
    tree = open_requested_tree(document)
    for secret in document.get("withheld", ()):
        tree.withhold(secret)
    home = document.get("home", "")
    if "user" in document:
        account, process = resolve_container_account(tree, document["user"]), document["process"]
        _switch_user(
            map_id_to_host(process, "uid", account.uid),
            [map_id_to_host(process, "gid", gid) for gid in account.gids],
        )
        home = home or account.home
    elif ids := document.get("ids"):
        _switch_user(ids[0], ids[1:])
    action, arguments = document["act"], document["words"]
    path = arguments[0] if arguments else "/"
    numbers = [int(word) for word in arguments[1:]]
    if action == "look":
        facts = inspect_tree_path(tree, path, *numbers)
        if path == "/" and "workdir" in document:
            facts["workdir"] = document["workdir"]
        out.respond(facts)
    elif action == "find":
        out.respond(find_tree_files(tree, path, read_find_request(sys.stdin.buffer)))
    elif action == "read":
        out.respond(*read_file_range(tree, path, *numbers))
    elif action == "pack":
        out.respond(*pack_tree_path(tree, path, out.report_omission, settle_s=sum(numbers) / 1000))
    elif action == "unpack":
        # An exception lets the unpacker remove its part file.
        signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
        user = (numbers[0], numbers[1]) if numbers[1:] and "root" in document else None  # of a restored file
        out.respond(
            unpack_into_tree(
                tree, path, sys.stdin.buffer, UnpackOptions(space=space, user=user), out.report_omission
            )
        )
    elif action == "delete":
        out.respond(delete_tree_path(tree, path))
    elif action == "folder":
        out.respond(create_tree_folder(tree, path))
    elif action == "scan":
        out.respond(*scan_results(tree, document.get("workdir", ""), json.loads(sys.stdin.buffer.readline())))
    elif action == "edit":
        serve_edit_requests(tree.root, sys.stdin.buffer, out.respond)
    elif action == "sftp":
        out.respond({})
        SftpServer(tree, _choose_start_folder(tree, home), space).serve(sys.stdin.buffer, out.file)
    elif action == "agent":
        serve_ssh_agent(tree, out.respond)
    else:
        raise FileOperationError("unknown_act", f"there is no {action!r}")


def _switch_user(uid: int, gids: list[int]) -> None:
    os.setgroups(gids[1:])
    os.setgid(gids[0])
    os.setuid(uid)


def _choose_start_folder(tree: Tree, path: str) -> str:
    with suppress(FileOperationError, OSError):
        if tree.resolve(path).kind == "folder":
            return path
    return "/"


def run_file_program(handler: Callable[[Any, ProgramOutput], None]) -> int:
    """Do the work of the first argument, and return the exit code."""
    file = os.fdopen(os.dup(1), "wb", buffering=CHUNK_BYTES)
    out = ProgramOutput(file)
    try:
        try:
            handler(json.loads(sys.argv[1]), out)
        except FileOperationError as fault:
            out.refuse(fault)
        except BrokenPipeError:
            raise
        except OSError as error:
            detail = (
                f"{format_file_name(str(error.filename))}: {error.strerror}"
                if error.filename
                else str(error.strerror)
            )
            out.refuse(FileOperationError("failed", detail))
        file.flush()
    except BrokenPipeError:
        os._exit(1)  # nobody listens
    return out.code


def main() -> int:
    """Do the work of the first argument."""
    # The site's umask would close new folders to a workload that runs as another user.
    os.umask(0o022)
    return run_file_program(serve_file_request)
