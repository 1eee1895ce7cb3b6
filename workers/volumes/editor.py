"""Talks to the program that changes single files of a volume, which may need root for that."""

import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from deployments.formats.bundle import compute_chunk_digest, split_into_chunks
from deployments.formats.entries import FILE, BundleEntry, decode_file_name, parse_mtime_ns
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.browse.source import open_folder_files
from workers.executors.base import Cause, ExecutorError
from workers.volumes.seeds import UidGid


class VolumeEditor:
    """The files of one volume; see `workers.browse.editor`. The program starts with the first request.

    `alive` is called before each request.
    """

    def __init__(self, volume: Path, alive: Callable[[], object]) -> None:
        self._volume = volume
        self._alive = alive
        self._unread = bytearray()

    @cached_property
    def _program(self) -> Terminal:
        return open_folder_files(self._volume, ExecCommand(files="edit"))

    def close(self) -> None:
        """End the program."""
        if "_program" in vars(self):
            self._program.close()

    def find_entry(
        self, path: bytes, like: Iterable[BundleEntry | None] = ()
    ) -> tuple[BundleEntry, UidGid] | None:
        """Return what is at a path, and its owner. A file has its chunks only if it has the size of one of `like`."""
        facts = self._send_request(
            "look", path, sizes=[entry.size for entry in like if entry and entry.type == FILE]
        )
        if not facts:
            return None
        to = facts.get("to", "").encode(errors="surrogateescape")
        entry = BundleEntry(path, facts["type"], facts["mode"], to=to)
        if entry.type == FILE:
            chunks = tuple(
                map(compute_chunk_digest, split_into_chunks(self._read_content(facts.get("bytes", 0))))
            )
            entry = replace(entry, size=facts["size"], chunks=chunks)
        return entry, (facts["owner"][0], facts["owner"][1])

    def put(self, entry: BundleEntry, user: UidGid, content: Iterable[bytes]) -> None:
        """Make a file, link or folder, in the place of the file or link that is there."""
        modified = parse_mtime_ns(entry.modified) if entry.modified else 0
        facts = {
            "mode": entry.mode,
            "size": entry.size,
            "to": decode_file_name(entry.to),
            "modified": modified,
        }
        self._send_request(entry.type, entry.path, content, user=user, **facts)

    def chmod(self, entry: BundleEntry) -> None:
        """Give a file or folder the mode of the entry."""
        self._send_request("chmod", entry.path, mode=entry.mode)

    def chown(self, path: bytes, user: UidGid) -> None:
        """Give a file or folder to a user."""
        self._send_request("chown", path, user=user)

    def transfer_ownership(self, user: UidGid) -> None:
        """Give the volume to a user, with all in it that belongs to the volume's owner."""
        self._send_request("hand_over", b".", user=user)

    def remove(self, path: bytes) -> None:
        """Remove a file or link, or a folder if it is empty."""
        self._send_request("remove", path)

    def rename(self, path: bytes, name: bytes) -> None:
        """Give something another name in its folder."""
        self._send_request("rename", path, to=decode_file_name(name))

    def _send_request(
        self, action: str, path: bytes, content: Iterable[bytes] = (), **fields: object
    ) -> dict[str, Any]:
        self._alive()
        self._program.write(
            json.dumps({"do": action, "path": decode_file_name(path)} | fields).encode() + b"\n"
        )
        for data in content:
            self._alive()
            self._program.write(data)
        while b"\n" not in self._unread:
            self._read()
        line, _, self._unread = self._unread.partition(b"\n")
        response: dict[str, Any] = json.loads(line)
        if "error" in response:
            raise self._build_error(response["error"]["detail"])
        return response

    def _read_content(self, size: int) -> Iterator[bytes]:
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
            raise self._build_error(data.decode(errors="replace").strip())
        self._unread += data

    def _build_error(self, reason: str) -> ExecutorError:
        return ExecutorError(
            Cause.START_FAILED, f"its files cannot be put into the volume {self._volume.name}: {reason}"
        )
