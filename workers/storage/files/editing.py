"""Talks to the program that changes single files of a volume, which may need root for that."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from deployments.access.worker_interfaces import ExecCommand, Terminal
from deployments.spec.formats.bundle import compute_chunk_digest, split_into_chunks
from deployments.spec.formats.entries import FILE, BundleEntry, decode_file_name, parse_mtime_ns
from workers.executors.base import Cause, ExecutorError
from workers.storage.browse.source import in_folder
from workers.storage.files.seeds import User


class Editing:
    """The files of one volume; see `workers.storage.browse.editor`. The program starts with the first request.

    `alive` is called before each request.
    """

    def __init__(self, volume: Path, alive: Callable[[], object]) -> None:
        self._volume = volume
        self._alive = alive
        self._unread = bytearray()

    @cached_property
    def _program(self) -> Terminal:
        return in_folder(self._volume, ExecCommand(files="edit"))

    def close(self) -> None:
        """End the program."""
        if "_program" in vars(self):
            self._program.close()

    def look(self, path: bytes, like: Iterable[BundleEntry | None] = ()) -> tuple[BundleEntry, User] | None:
        """Return what is at a path, and its owner. A file has its chunks only if it has the size of one of `like`."""
        found = self._ask("look", path, sizes=[entry.size for entry in like if entry and entry.type == FILE])
        if not found:
            return None
        to = found.get("to", "").encode(errors="surrogateescape")
        entry = BundleEntry(path, found["type"], found["mode"], to=to)
        if entry.type == FILE:
            chunks = tuple(map(compute_chunk_digest, split_into_chunks(self._content(found.get("bytes", 0)))))
            entry = replace(entry, size=found["size"], chunks=chunks)
        return entry, (found["owner"][0], found["owner"][1])

    def put(self, entry: BundleEntry, user: User, content: Iterable[bytes]) -> None:
        """Make a file, link or folder, in the place of the file or link that is there."""
        modified = parse_mtime_ns(entry.modified) if entry.modified else 0
        facts = {
            "mode": entry.mode,
            "size": entry.size,
            "to": decode_file_name(entry.to),
            "modified": modified,
        }
        self._ask(entry.type, entry.path, content, user=user, **facts)

    def chmod(self, entry: BundleEntry) -> None:
        """Give a file or folder the mode of the entry."""
        self._ask("chmod", entry.path, mode=entry.mode)

    def chown(self, path: bytes, user: User) -> None:
        """Give a file or folder to a user."""
        self._ask("chown", path, user=user)

    def hand_over(self, user: User) -> None:
        """Give the volume to a user, with all in it that belongs to the volume's owner."""
        self._ask("hand_over", b".", user=user)

    def remove(self, path: bytes) -> None:
        """Remove a file or link, or a folder if it is empty."""
        self._ask("remove", path)

    def rename(self, path: bytes, name: bytes) -> None:
        """Give something another name in its folder."""
        self._ask("rename", path, to=decode_file_name(name))

    def _ask(self, do: str, path: bytes, content: Iterable[bytes] = (), **more: object) -> dict[str, Any]:
        self._alive()
        self._program.write(json.dumps({"do": do, "path": decode_file_name(path)} | more).encode() + b"\n")
        for data in content:
            self._alive()
            self._program.write(data)
        while b"\n" not in self._unread:
            self._read()
        line, _, self._unread = self._unread.partition(b"\n")
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise self._failed(answer["error"]["detail"])
        return answer

    def _content(self, size: int) -> Iterator[bytes]:
        while size:
            if not self._unread:
                self._alive()
                self._read()
            data, self._unread = self._unread[:size], self._unread[size:]
            size -= len(data)
            yield bytes(data)

    def _read(self) -> None:
        stream, data = self._program.read() or ("", b"its program has ended")
        if stream != "stdout":
            raise self._failed(data.decode(errors="replace").strip())
        self._unread += data

    def _failed(self, why: str) -> ExecutorError:
        return ExecutorError(
            Cause.START_FAILED, f"its files cannot be put into the volume {self._volume.name}: {why}"
        )
