"""The logs and results of ended attempts in the site's storage.

    deployments/<deployment>/<node>.<allocation>/attempt-<n>/log.tar, and results.tar

A copy in the home has the time of the original, so the newer of two is known and retention counts from the same day.
"""

from __future__ import annotations

import os
import re
import shutil
import tarfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import require_free_disk
from deployments.models import Allocation
from node.models import StoredFile
from node.storage.rules import DEPLOYMENTS
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files
from workers.storage.site import objects
from workers.storage.site.objects import Item
from workers.streams.log.files import MISSING
from workers.streams.log.storage import (
    COPY,
    PREFIX,
    RESULTS,
    WHOLE,
    attempt_folder,
    folder_of,
    kept_attempts,
    replacing,
    root,
)

LOG: Final = "log.tar"
TEXT: Final = re.compile(r"std(out|err)\.(log|times)(\.1)?")
TIME: Final = "dms.mtime_ns"


def group_of(deployment_id: str) -> str:
    """Return the group of a deployment's files."""
    return f"{DEPLOYMENTS}/{deployment_id}"


def path_of(row: StoredFile) -> Path:
    """Return the place of a stored file in the home. That of a log stands for the files beside it."""
    return root() / row.group.removeprefix(f"{DEPLOYMENTS}/") / row.name


def stored(allocation: Allocation, kind: str) -> dict[int, StoredFile]:
    """Return the stored logs or results of an allocation by their attempts; none on a site without a storage."""
    if not is_storage_in_use():
        return {}
    rows = _rows(allocation).filter(name__endswith=f"/{kind}")
    return {int(row.name.split("/")[-2].removeprefix(PREFIX)): row for row in rows}


def _rows(allocation: Allocation) -> QuerySet[StoredFile]:
    return list_stored_files(group_of(allocation.deployment_id)).filter(
        name__startswith=f"{allocation}/{PREFIX}"
    )


def attempts_store(allocation: Allocation) -> None:
    """Store the logs and the results that the home has of an allocation, and the storage lacks. Raise Unavailable."""
    if find_current_storage() is None:
        return
    group, logs, results = (
        group_of(allocation.deployment_id),
        stored(allocation, LOG),
        stored(allocation, RESULTS),
    )
    attempts = sorted({*kept_attempts(allocation), *logs, allocation.attempt})
    for attempt in attempts[-NUMBERS.log_attempts_kept :]:
        folder = attempt_folder(allocation, attempt)
        if _modified_ns(_log_files(folder)) > (logs[attempt].modified_ns if attempt in logs else 0):
            with objects.scratch() as file:
                if modified_ns := log_pack(folder, file):
                    objects.put(group, [Item(f"{allocation}/{PREFIX}{attempt}/{LOG}", file, modified_ns)])
    # People get only the results of the newest attempt that has any.
    here = [attempt for attempt in attempts if (attempt_folder(allocation, attempt) / RESULTS).exists()]
    newest = max((*here, *results), default=0)
    if newest in here:
        with suppress(FileNotFoundError), (attempt_folder(allocation, newest) / RESULTS).open("rb") as file:
            modified_ns = os.fstat(file.fileno()).st_mtime_ns
            if newest not in results or results[newest].modified_ns < modified_ns:
                objects.put(group, [Item(f"{allocation}/{PREFIX}{newest}/{RESULTS}", file, modified_ns)])
    going = [row.pk for attempt, row in results.items() if attempt < newest]
    going += [logs[attempt].pk for attempt in attempts[: -NUMBERS.log_attempts_kept] if attempt in logs]
    if going:
        drop_stored_files(list_stored_files().filter(pk__in=going))


def logs_fetch(allocation: Allocation) -> None:
    """Bring the stored logs of an allocation that the home lacks. Raise Unavailable."""
    for row in stored(allocation, LOG).values():
        fetch(row)


def results_fetch(allocation: Allocation) -> None:
    """Bring the stored results of an allocation, unless the home has them. Raise Unavailable."""
    if row := results_lacking(allocation):
        fetch(row)


def results_lacking(allocation: Allocation) -> StoredFile | None:
    """Return the newest stored results of an allocation, if the home lacks them."""
    rows = stored(allocation, RESULTS)
    if not allocation.current:
        rows = {attempt: row for attempt, row in rows.items() if attempt <= allocation.attempt}
    return rows[max(rows)] if rows and not path_of(rows[max(rows)]).exists() else None


def fetch(row: StoredFile) -> None:
    """Bring a log or results into the home, unless it has them. Raise Unavailable."""
    path = path_of(row)
    if _modified_ns(_log_files(path.parent) if path.name == LOG else [path]) >= row.modified_ns:
        return
    require_free_disk()
    if path.name == LOG:
        with objects.scratch() as file:
            if objects.fetch(row.group, row.name, file):
                log_unpack(file, path.parent)
        return
    with _beside(path) as new, new.open("w+b") as file:
        if came := objects.fetch(row.group, row.name, file):
            os.fsync(file.fileno())
            os.utime(new, ns=(came.modified_ns, came.modified_ns))
            new.replace(path)


def has_copy(allocation: Allocation, attempt: int) -> bool:
    """Say whether the log of an attempt on another node can be read without that node."""
    return (folder_of(allocation) / f"{PREFIX}{attempt}" / COPY).exists() or attempt in stored(
        allocation, LOG
    )


def log_pack(folder: Path, target: IO[bytes]) -> int:
    """Write the log in a folder as an archive, and return the time of its newest file; 0 if there is no log."""
    newest = 0
    with ExitStack() as stack, tarfile.open(fileobj=target, mode="w") as tar:
        for path in _log_files(folder):
            with suppress(FileNotFoundError):
                file = stack.enter_context(path.open("rb"))
                status, info = os.fstat(file.fileno()), tarfile.TarInfo(path.name)
                info.size, info.pax_headers = status.st_size, {TIME: str(status.st_mtime_ns)}
                tar.addfile(info, file)
                newest = max(newest, status.st_mtime_ns)
    return newest


def log_unpack(archive: IO[bytes], folder: Path) -> None:
    """Let the log in an archive replace that in the folder of an attempt. Other members are left out."""
    archive.seek(0)
    with replacing(folder) as fresh, tarfile.open(fileobj=archive, mode="r:") as tar:
        for info in tar:
            if info.isreg() and _is_of_log(info.name) and (source := tar.extractfile(info)):
                with (fresh / info.name).open("wb") as file:
                    shutil.copyfileobj(source, file)
                os.utime(fresh / info.name, ns=(int(info.pax_headers[TIME]),) * 2)


def _is_of_log(name: str) -> bool:
    return bool(TEXT.fullmatch(name)) or name in (MISSING, WHOLE)


def _log_files(folder: Path) -> list[Path]:
    """Return the files of a log. The notice of a restore that the log is missing is no log."""
    paths = [path for path in sorted(folder.glob("*")) if _is_of_log(path.name) and not path.is_symlink()]
    return paths if any(path.name != MISSING for path in paths) else []


def _modified_ns(paths: list[Path]) -> int:
    newest = 0
    for path in paths:
        with suppress(FileNotFoundError):
            newest = max(newest, path.stat().st_mtime_ns)
    return newest


@contextmanager
def _beside(path: Path) -> Iterator[Path]:
    """Give the name of a file that is to take the place of `path`, and delete it if it has not."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    new = path.with_name(f".fetched-{uuid.uuid4().hex}")
    try:
        yield new
    finally:
        new.unlink(missing_ok=True)
