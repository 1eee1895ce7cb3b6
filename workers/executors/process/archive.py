"""Reads files and folders that a sandbox has written, while it runs or after its end."""

import os
import posixpath
from collections.abc import Generator, Iterator
from itertools import chain

from workers.browse import packer
from workers.browse.tree import FOLDER, FileOperationError, Tree
from workers.executors.base import AbsentPathError, Cause, ExecutorError
from workers.executors.process.state import ExecutionFolder

WORK = "/work"


def open_sandbox_archive(folder: ExecutionFolder, path: str) -> tuple[str, Generator[bytes]]:
    """Return the absolute path, and a tar archive with this file or folder; see `workers.executors.base.Executor`."""
    place = posixpath.normpath(posixpath.join(WORK, path))
    chunks = _stream_archive(folder, place)
    first = next(chunks)  # raises if there is nothing
    return place, (chunk for chunk in chain([first], chunks))


def _stream_archive(folder: ExecutionFolder, place: str) -> Iterator[bytes]:
    absent = AbsentPathError(f"{place}, or it is outside of {WORK}")
    if not f"{place}/".startswith(f"{WORK}/"):
        raise absent
    unread: list[str] = []
    try:
        # From the folder above, links that begin with /work lead where they do in the sandbox.
        with Tree(os.open(folder.path, FOLDER), only=WORK[1:]) as tree:
            yield from packer.pack_tree_path(tree, place, unread.append, report_special_files=False)[1]
    except FileOperationError as fault:
        if fault.code == "not_found":
            raise absent from None
        raise ExecutorError(Cause.GONE, str(fault)) from None
    except OSError as error:
        raise ExecutorError(Cause.GONE, f"{place} cannot be read: {error.strerror}") from None
    if unread:
        raise ExecutorError(Cause.GONE, f"files of {place} could not be read, such as {unread[0]}")
