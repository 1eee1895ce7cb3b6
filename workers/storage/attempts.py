"""The logs of ended attempts in the site's storage.

    deployments/<deployment>/<node>.<allocation>/attempt-<n>/log.tar

A copy in the home has the time of the original, so the newer of two is known and retention counts from the same day.
"""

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
from workers.logs.files import MISSING
from workers.logs.storage import (
    COMPLETE_MARKER,
    COPY_MARKER,
    PREFIX,
    get_allocation_log_folder,
    get_attempt_folder,
    get_logs_root,
    list_local_log_attempts,
    stage_log_replacement,
)
from workers.storage import objects
from workers.storage.objects import ObjectUpload

LOG: Final = "log.tar"
TEXT: Final = re.compile(r"std(out|err)\.(log|times)(\.[01])?")
TIME: Final = "dms.mtime_ns"


def format_deployment_group(deployment_id: str) -> str:
    """Return the group of a deployment's files."""
    return f"{DEPLOYMENTS}/{deployment_id}"


def get_stored_file_path(row: StoredFile) -> Path:
    """Return the place of a stored file in the home. That of a log stands for the files beside it."""
    return get_logs_root() / row.group.removeprefix(f"{DEPLOYMENTS}/") / row.name


def load_stored_attempts(allocation: Allocation, kind: str) -> dict[int, StoredFile]:
    """Return the stored logs or results of an allocation by their attempts; none on a site without a storage."""
    if not is_storage_in_use():
        return {}
    rows = _select_attempt_files(allocation).filter(name__endswith=f"/{kind}")
    return {int(row.name.split("/")[-2].removeprefix(PREFIX)): row for row in rows}


def _select_attempt_files(allocation: Allocation) -> QuerySet[StoredFile]:
    return list_stored_files(format_deployment_group(allocation.deployment_id)).filter(
        name__startswith=f"{allocation}/{PREFIX}"
    )


def upload_attempt_files(allocation: Allocation) -> None:
    """Store the logs that the home has of an allocation, and the storage lacks.

    Raise StorageUnavailableError.
    """
    if find_current_storage() is None:
        return
    group, logs = format_deployment_group(allocation.deployment_id), load_stored_attempts(allocation, LOG)
    attempts = sorted({*list_local_log_attempts(allocation), *logs, allocation.attempt})
    for attempt in attempts[-NUMBERS.log_attempts_kept :]:
        folder = get_attempt_folder(allocation, attempt)
        if _read_newest_mtime_ns(_list_log_files(folder)) > (
            logs[attempt].modified_ns if attempt in logs else 0
        ):
            with objects.open_scratch_file() as file:
                if modified_ns := pack_log(folder, file):
                    objects.upload_objects(
                        group, [ObjectUpload(f"{allocation}/{PREFIX}{attempt}/{LOG}", file, modified_ns)]
                    )
    obsolete_ids = [logs[attempt].pk for attempt in attempts[: -NUMBERS.log_attempts_kept] if attempt in logs]
    if obsolete_ids:
        drop_stored_files(list_stored_files().filter(pk__in=obsolete_ids))


def fetch_stored_logs(allocation: Allocation) -> None:
    """Bring the stored logs of an allocation that the home lacks. Raise StorageUnavailableError."""
    for row in load_stored_attempts(allocation, LOG).values():
        fetch_attempt_file(row)


def fetch_attempt_file(row: StoredFile) -> None:
    """Bring a log or an archive of results into the home, unless it has it. Raise StorageUnavailableError."""
    path = get_stored_file_path(row)
    if _read_newest_mtime_ns(_list_log_files(path.parent) if path.name == LOG else [path]) >= row.modified_ns:
        return
    require_free_disk()
    if path.name == LOG:
        with objects.open_scratch_file() as file:
            if objects.download_object(row.group, row.name, file):
                unpack_log(file, path.parent)
        return
    with _use_staging_path(path) as new, new.open("w+b") as file:
        if fetched_row := objects.download_object(row.group, row.name, file):
            os.fsync(file.fileno())
            os.utime(new, ns=(fetched_row.modified_ns, fetched_row.modified_ns))
            new.replace(path)


def has_log_copy(allocation: Allocation, attempt: int) -> bool:
    """Say whether the log of an attempt on another node can be read without that node."""
    return (
        get_allocation_log_folder(allocation) / f"{PREFIX}{attempt}" / COPY_MARKER
    ).exists() or attempt in load_stored_attempts(allocation, LOG)


def pack_log(folder: Path, target: IO[bytes]) -> int:
    """Write the log in a folder as an archive, and return the time of its newest file; 0 if there is no log."""
    newest = 0
    with ExitStack() as stack, tarfile.open(fileobj=target, mode="w") as tar:
        for path in _list_log_files(folder):
            with suppress(FileNotFoundError):
                file = stack.enter_context(path.open("rb"))
                status, info = os.fstat(file.fileno()), tarfile.TarInfo(path.name)
                info.size, info.pax_headers = status.st_size, {TIME: str(status.st_mtime_ns)}
                tar.addfile(info, file)
                newest = max(newest, status.st_mtime_ns)
    return newest


def unpack_log(archive: IO[bytes], folder: Path) -> None:
    """Let the log in an archive replace that in the folder of an attempt. Other members are left out."""
    archive.seek(0)
    with stage_log_replacement(folder) as fresh, tarfile.open(fileobj=archive, mode="r:") as tar:
        for info in tar:
            if info.isreg() and _is_log_file(info.name) and (source := tar.extractfile(info)):
                with (fresh / info.name).open("wb") as file:
                    shutil.copyfileobj(source, file)
                os.utime(fresh / info.name, ns=(int(info.pax_headers[TIME]),) * 2)


def _is_log_file(name: str) -> bool:
    return bool(TEXT.fullmatch(name)) or name in (MISSING, COMPLETE_MARKER)


def _list_log_files(folder: Path) -> list[Path]:
    """Return the files of a log. The notice of a restore that the log is missing is no log."""
    paths = [path for path in sorted(folder.glob("*")) if _is_log_file(path.name) and not path.is_symlink()]
    return paths if any(path.name != MISSING for path in paths) else []


def _read_newest_mtime_ns(paths: list[Path]) -> int:
    newest = 0
    for path in paths:
        with suppress(FileNotFoundError):
            newest = max(newest, path.stat().st_mtime_ns)
    return newest


@contextmanager
def _use_staging_path(path: Path) -> Iterator[Path]:
    """Give the name of a file that is to take the place of `path`, and delete it if it has not."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    new = path.with_name(f".fetched-{uuid.uuid4().hex}")
    try:
        yield new
    finally:
        new.unlink(missing_ok=True)
