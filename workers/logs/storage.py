"""Stores logs: DMS_HOME/work/deployments/<deployment>/<node>.<allocation>/attempt-<n>/{stdout,stderr}.log.

In the allocation's folder, `stdout.log` and `stderr.log` are links to the files of the newest attempt, because the
original has its logs there. Earlier releases stored the files themselves there, and these can still be read.
"""

import contextlib
import logging
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.rules.atomic_files import write_atomically
from capabilities.rules.file_locks import hold_file_lock
from capabilities.rules.legacy_text import is_gap_notice
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import NOTICE, LogPiece
from deployments.models import Allocation
from deployments.secrets.services import load_secret_masks
from node.workers.stopping import raise_if_stopping
from workers.executors.base import Cause, ExecutorError
from workers.executors.registry import get_executors
from workers.executors.rotating_log import SUFFIXES, RotatingLog, get_times_path
from workers.logs.excerpts import read_thinned_log
from workers.logs.files import MISSING, NAMES, Gap

logger = logging.getLogger(__name__)
PREFIX = "attempt-"
# Releases up to 0.6 kept the results of an attempt beside its log; see `workers.results.conversion`.
RESULTS_ARCHIVE = "results.tar"
# This file says that all of a log has come from another site.
COMPLETE_MARKER = ".whole"
# This file says that a log has come from another node, or from the site's storage.
COPY_MARKER = ".copy"
# This file says that a log has lost the overwritten states of its progress bars.
THINNED_MARKER = ".thinned"
THINNED_MIN_BYTES = 1 << 20
# This file holds the position up to which the log of a running attempt has come from another site.
CURSOR = ".cursor"
NOTICES_MAX = 100


def get_logs_root() -> Path:
    """Return the folder that holds a folder for each deployment."""
    path: Path = settings.DMS_HOME.path("work", "deployments")
    return path


def get_allocation_log_folder(allocation: Allocation) -> Path:
    """Return the folder of the allocation's stored logs."""
    return get_logs_root() / allocation.deployment_id / str(allocation)


def get_attempt_folder(allocation: Allocation, attempt: int) -> Path:
    """Return the folder with the log of one attempt. In earlier releases it is the allocation's own folder."""
    folder = get_allocation_log_folder(allocation)
    path = folder / f"{PREFIX}{attempt}"
    old = folder / "stdout.log"
    if not path.exists() and attempt == allocation.attempt and old.is_file() and not old.is_symlink():
        return folder
    return path


def list_local_log_attempts(allocation: Allocation) -> list[int]:
    """Return the attempts whose logs are stored, oldest first."""
    names = [
        path.name.removeprefix(PREFIX) for path in get_allocation_log_folder(allocation).glob(f"{PREFIX}*")
    ]
    return sorted(int(name) for name in names if name.isdigit())


def is_attempt_outdated(allocation: Allocation, attempt: int) -> bool:
    """Say whether so many later attempts are stored that this one's folder is deleted, with its markers."""
    later = [number for number in list_local_log_attempts(allocation) if number > attempt]
    return len(later) >= NUMBERS.log_attempts_kept


def has_stored_output(allocation: Allocation, attempt: int) -> bool:
    """Say whether the attempt's stored log has any text."""
    folder = get_attempt_folder(allocation, attempt)
    return any(_measure_log(folder / f"{name}.log") for name in NAMES.values())


def has_whole_log(allocation: Allocation, attempt: int) -> bool:
    """Say whether the attempt's log was stored, perhaps empty, and nothing is known to be missing from it."""
    folder = get_attempt_folder(allocation, attempt)
    return (folder / "stdout.log").exists() and not (folder / MISSING).exists()


def read_live_log(
    allocation: Allocation, query: LogQuery, stopped: Callable[[], bool] = lambda: False
) -> Iterator[list[LogPiece]]:
    """Yield the log from the executor, without the values of secrets.

    ExecutorError when this fails, with the cause `gone` without an execution.
    """
    executor = get_executors(allocation.node.identity.did).get(allocation.executor)
    if executor is None or not allocation.execution_id:
        raise ExecutorError(Cause.GONE, "the service has not started yet")
    covers = load_secret_masks(allocation)
    if query.follow:
        close_database_connection()
    executor.keep_log_live(allocation.execution_id, covers)
    yield from covers.mask_log(executor.read_log_pieces(allocation.execution_id, query, stopped))


def store_attempt_log(allocation: Allocation) -> OSError | None:
    """Copy the log of the current attempt to files, before its execution is removed.

    This raises nothing, and returns the error of the disk, if any. An incomplete copy never replaces a longer one.
    """
    try:
        with _lock_folder(get_allocation_log_folder(allocation)) as folder:
            _store_live_log(allocation, folder / f"{PREFIX}{allocation.attempt}")
            _link_newest_attempt(folder, allocation.attempt)
            _drop_oldest(allocation)
    except OSError as error:
        logger.warning("storing the log of %s: %s", allocation.pk, error)
        return error
    except Exception:
        logger.exception("storing the log of %s", allocation.pk)
    return None


@contextlib.contextmanager
def _lock_folder(folder: Path) -> Iterator[Path]:
    """Lock the folder, so that a copy made before the attempt's end cannot replace the final copy."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    with hold_file_lock(folder / ".lock"):
        yield folder


def store_log_pieces(allocation: Allocation, attempt: int, batches: Iterable[list[LogPiece]]) -> None:
    """Store a log from another site. OSError, or an exception of `batches`, leaves the stored log unchanged."""
    with _lock_folder(get_allocation_log_folder(allocation)) as folder:
        target = folder / f"{PREFIX}{attempt}"
        target.mkdir(exist_ok=True, mode=0o700)
        fresh = target / ".new"
        try:
            shutil.rmtree(fresh, ignore_errors=True)
            fresh.mkdir(mode=0o700)
            _write(batches, fresh)
            (target / CURSOR).unlink(missing_ok=True)
            _replace_all(fresh, target, whole=True)
        finally:
            shutil.rmtree(fresh, ignore_errors=True)
        _link_newest_attempt(folder, max(list_local_log_attempts(allocation)))
        _drop_oldest(allocation)


def read_copy_cursor(allocation: Allocation, attempt: int) -> str:
    """Return the position at which `append_log_pieces` continues; empty for the beginning."""
    try:
        return (get_attempt_folder(allocation, attempt) / CURSOR).read_text()
    except FileNotFoundError:
        return ""


def append_log_pieces(
    allocation: Allocation, attempt: int, pieces: list[LogPiece], *, start: str, end: str
) -> None:
    """Add the part between two positions to the copy of a running log, unless that has changed meanwhile."""
    with _lock_folder(get_allocation_log_folder(allocation)) as folder:
        target = folder / f"{PREFIX}{attempt}"
        if (target / COMPLETE_MARKER).exists() or read_copy_cursor(allocation, attempt) != start:
            return
        if not start:
            shutil.rmtree(target, ignore_errors=True)
            target.mkdir(mode=0o700)
        _write([pieces], target)
        write_atomically(target / CURSOR, end)
        _link_newest_attempt(folder, max(list_local_log_attempts(allocation)))
        _drop_oldest(allocation)


def thin_stored_log(folder: Path) -> None:
    """Remove most redraws from the log in the folder of an attempt, once. The log keeps its age. Raises OSError."""
    # The logs of the earliest releases have no marks.
    if (folder / THINNED_MARKER).exists() or not (folder / "stdout.times").exists():
        return
    with _lock_folder(folder.parent):
        written_ns = max(path.stat().st_mtime_ns for path in folder.glob("std*"))
        fresh = folder / ".new"
        try:
            shutil.rmtree(fresh, ignore_errors=True)
            fresh.mkdir(mode=0o700)
            _write(read_thinned_log(folder), fresh)
            (fresh / THINNED_MARKER).touch()
            for path in fresh.iterdir():
                os.utime(path, ns=(written_ns, written_ns))
            logs = [f"{name}.log" for name in NAMES.values()]
            if (
                sum(_measure_log(fresh / log) - _measure_log(folder / log) for log in logs)
                < -THINNED_MIN_BYTES
            ):
                _replace_all(fresh, folder, whole=True)
            (fresh / THINNED_MARKER).replace(folder / THINNED_MARKER)
        finally:
            shutil.rmtree(fresh, ignore_errors=True)


@contextlib.contextmanager
def stage_log_replacement(target: Path) -> Iterator[Path]:
    """Give an empty folder for the copy of a log. Its files then replace those in the folder of an attempt."""
    with _lock_folder(target.parent) as folder:
        fresh = target / ".new"
        shutil.rmtree(fresh, ignore_errors=True)
        fresh.mkdir(mode=0o700, parents=True)
        try:
            yield fresh
            # The newest file comes last, so that a copy that was killed does not look up to date.
            for path in sorted(fresh.iterdir(), key=lambda path: path.stat().st_mtime_ns):
                path.replace(target / path.name)
        finally:
            shutil.rmtree(fresh, ignore_errors=True)
        (target / COPY_MARKER).touch()
        if not (folder / "stdout.log").exists():
            _link_newest_attempt(folder, int(target.name.removeprefix(PREFIX)))


def _store_live_log(allocation: Allocation, folder: Path) -> None:
    folder.mkdir(exist_ok=True, mode=0o700)
    fresh = folder / ".new"
    try:
        for last in (False, True):
            shutil.rmtree(fresh, ignore_errors=True)
            fresh.mkdir(mode=0o700)
            error = _copy(allocation, fresh)
            if error is None or last or not error.transient:
                break
        if error is not None:
            logger.warning("the log of %s: %s", allocation.pk, error.detail)
        _replace_all(fresh, folder, whole=error is None)
    finally:
        shutil.rmtree(fresh, ignore_errors=True)


def _copy(allocation: Allocation, folder: Path) -> ExecutorError | None:
    """Write the executor's log to `folder`. Return the error if the executor could not deliver all of it."""
    try:
        _write(read_live_log(allocation, LogQuery()), folder)
    except ExecutorError as error:
        return error
    return None


def _write(batches: Iterable[list[LogPiece]], folder: Path) -> None:
    """Append to the log in a folder. Its files have room for all three of a live log, so that nothing more is lost."""
    logs = {
        number: RotatingLog(str(folder / f"{name}.log"), 5 * NUMBERS.log_max_bytes // 2)
        for number, name in NAMES.items()
    }
    last_stream = 0
    missing: list[bytes] = []
    # A notice within the text is about the stream of the next piece.
    unplaced: list[bytes] = []
    try:
        for batch in batches:
            raise_if_stopping()
            for at_ns, number, payload in batch:
                if number == NOTICE and is_gap_notice(payload):
                    has_text = any(log.size for log in logs.values())
                    (unplaced if has_text else missing).append(payload)
                if number in logs:
                    if unplaced:
                        missing += (bytes(Gap(at_ns, number, notice)) for notice in unplaced)
                        unplaced = []
                    # Readers find the place of a gap by its time, so each piece after a notice needs a mark.
                    logs[number].write_all(payload, at_ns, switched=number != last_stream)
                last_stream = number
    finally:
        for log in logs.values():
            log.close()
        add_missing_notices(folder, missing + unplaced)


def add_missing_notices(folder: Path, notices: list[bytes]) -> None:
    """Add to the notices about what the log in a folder lacks. Another site cannot fill the disk with them."""
    if notices:
        path = folder / MISSING
        earlier = path.read_bytes().splitlines(keepends=True) if path.exists() else []
        path.write_bytes(b"".join(list(dict.fromkeys(earlier + notices))[-NOTICES_MAX:]))


def _replace_all(fresh: Path, folder: Path, *, whole: bool) -> None:
    for name in NAMES.values():
        _replace(fresh / f"{name}.log", folder / f"{name}.log", whole=whole)
    if (fresh / MISSING).exists():
        (fresh / MISSING).replace(folder / MISSING)
    elif whole:
        (folder / MISSING).unlink(missing_ok=True)


def _replace(fresh: Path, path: Path, *, whole: bool) -> None:
    size = _measure_log(fresh)
    if (not whole or not size) and path.exists() and _measure_log(path) >= size:
        return
    for name in reversed(SUFFIXES):
        for source in (Path(get_times_path(f"{fresh}{name}")), Path(f"{fresh}{name}")):
            target = path.parent / source.name
            if source.exists():
                source.replace(target)
            else:
                target.unlink(missing_ok=True)


def _measure_log(path: Path) -> int:
    parts = (path.with_name(path.name + suffix) for suffix in SUFFIXES)
    return sum(part.stat().st_size for part in parts if part.exists())


def _link_newest_attempt(folder: Path, attempt: int) -> None:
    """Let the links in the allocation's folder point to the newest attempt."""
    for name in NAMES.values():
        link, new_link = folder / f"{name}.log", folder / f".{name}.link"
        target = f"{PREFIX}{attempt}/{name}.log"
        if link.is_symlink() and os.readlink(link) == target:  # noqa: PTH115
            continue
        new_link.unlink(missing_ok=True)
        new_link.symlink_to(target)
        new_link.replace(link)


def _drop_oldest(allocation: Allocation) -> None:
    folder = get_allocation_log_folder(allocation)
    attempts = [folder / f"{PREFIX}{attempt}" for attempt in list_local_log_attempts(allocation)]
    for path in attempts[: -NUMBERS.log_attempts_kept]:
        if not (path / RESULTS_ARCHIVE).exists():
            shutil.rmtree(path, ignore_errors=True)
