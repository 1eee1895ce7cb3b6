"""Looks at the files of an ended container to tell why its command could not start."""

import io
import tarfile
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from workers.docker.archive import open_container_archive
from workers.docker.engine import Engine
from workers.docker.job_init.rules import find_marker
from workers.docker.rules import exec_failures
from workers.docker.rules.documents import Container
from workers.docker.rules.exec_failures import HEAD_BYTES, FileHead
from workers.executors.base import Cause, Execution, ExecutorError

ARCHIVE_START_BYTES: Final = 16 << 10  # enough for the headers of an entry, and the beginning of its content


def explain_failed_start(
    engine: Engine, execution: Execution, document: Container, last_error: str
) -> Execution:
    """Return the execution with the cause that its program's file shows, or unchanged if there is none."""
    read_head = partial(_read_file_head, engine, document)
    # The execution has ended either way, so a file that cannot be read only costs the explanation.
    with suppress(ExecutorError, tarfile.TarError):
        if execution.cause is Cause.START_FAILED:
            if cause := exec_failures.explain_exec_failure(execution.detail, document, read_head):
                return replace(execution, detail=f"{execution.detail}; {cause}")
        elif exec_failures.is_env_failure_from_crlf(last_error, _get_program(document), document, read_head):
            detail = f"the command cannot be run: {exec_failures.WINDOWS_LINE_ENDINGS}"
            return replace(execution, cause=Cause.START_FAILED, detail=detail)
    return execution


def _get_program(document: Container) -> str:
    config = document["Config"]
    # The entrypoint of a job is its first process, and the job's own entrypoint is a part of the command.
    entrypoint = () if find_marker(document) else config.get("Entrypoint") or ()
    return next(iter([*entrypoint, *(config.get("Cmd") or ())]), "")


def _read_file_head(engine: Engine, document: Container, path: str) -> FileHead | None:
    try:
        _, chunks = open_container_archive(engine, document, path)
    except ExecutorError as error:
        if error.cause is Cause.GONE:
            return None
        raise
    start = b""
    with closing(chunks):
        while len(start) < ARCHIVE_START_BYTES and (chunk := next(chunks, b"")):
            start += chunk
    with tarfile.open(fileobj=io.BytesIO(start), mode="r:") as archive:
        entry = archive.next()
    if entry is None:
        return None
    content = start[entry.offset_data :][: min(entry.size, HEAD_BYTES)]
    return FileHead(entry.mode, content, entry.isdir())
