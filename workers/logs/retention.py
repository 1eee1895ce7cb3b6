"""Thins out stored logs, and removes those that are too old or too large together, or whose deployment is deleted."""

import logging
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path

from django.db.models import F, Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.times import NS
from deployments.models import Deployment, Job
from node.storage.rules import DEPLOYMENTS
from node.storage.selectors import is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files, drop_stored_group
from workers.logs.storage import (
    COPY_MARKER,
    PREFIX,
    RESULTS_ARCHIVE,
    THINNED_MIN_BYTES,
    get_logs_root,
    thin_stored_log,
)
from workers.storage.attempts import format_deployment_group, get_stored_file_path

logger = logging.getLogger(__name__)
# A folder younger than this may belong to a row that is not committed yet.
YOUNG_S = 600.0
# For this long after its end, a log has every byte for a `run` whose computer has slept.
EXACT_S = 86_400.0


@dataclass(frozen=True, slots=True)
class RetainedOutput:
    """The stored log or results of one attempt, with the time of the last write and the size in bytes."""

    path: Path
    at: float
    size: int
    owner: int = 0
    # The task of an array keeps it for as long as the array is kept, unless all together are too large.
    ageless: bool = False


def select_outputs_to_remove(
    outputs: Iterable[RetainedOutput], *, now: float, most_s: float, max_bytes: int
) -> list[RetainedOutput]:
    """Return what to remove: what is too old, and while all is too large, the oldest of the owner who has most."""
    gone: list[RetainedOutput] = []
    left: defaultdict[int, list[RetainedOutput]] = defaultdict(list)
    held: Counter[int] = Counter()
    for output in sorted(outputs, key=lambda output: output.at, reverse=True):
        if now - output.at > most_s and not output.ageless:
            gone.append(output)
        else:
            left[output.owner].append(output)
            held[output.owner] += output.size
    while held.total() > max_bytes:
        ((owner, _),) = held.most_common(1)
        gone.append(left[owner].pop())
        held[owner] -= gone[-1].size
    return sorted(gone, key=lambda output: output.at, reverse=True)


def remove_deployment_folder(deployment_id: str) -> None:
    """Remove a deployment's folder with all its logs. Harmless when it does not exist."""
    shutil.rmtree(get_logs_root() / deployment_id, ignore_errors=True)
    drop_stored_group(format_deployment_group(deployment_id))


def enforce_log_retention(now: datetime) -> int:
    """Remove logs of deleted deployments, too old ones, and the oldest if there are too many; return the number."""
    if is_storage_in_use():
        _sweep_site_storage(now)
    if not get_logs_root().is_dir():
        return 0
    folders = {path.name: path for path in get_logs_root().iterdir() if path.is_dir()}
    rows = Deployment.objects.only("status", "owner", "site", "series", "asleep_at", "off_hours_at").in_bulk(
        list(folders)
    )
    removed_count, waiting = 0, _find_waiting_jobs(now)
    ended: list[RetainedOutput] = []
    for name, path in folders.items():
        if name not in rows:
            if now.timestamp() - path.stat().st_mtime > YOUNG_S:
                remove_deployment_folder(name)
                removed_count += 1
        elif not (row := rows[name]).expected_to_run and name not in waiting:
            ended += (
                replace(output, ageless=row.is_array_task)
                for output in _list_attempt_logs(path, row.owner_id)
            )
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    for output in select_outputs_to_remove(ended, **limits, max_bytes=NUMBERS.log_kept_max_bytes):
        logger.info("removing the stored log %s", output.path)
        _remove_log(output.path)
        removed_count += 1
    for output in ended:
        if now.timestamp() - output.at > EXACT_S and output.size > THINNED_MIN_BYTES:
            try:
                thin_stored_log(output.path)
            except OSError as error:
                logger.warning("thinning out the log %s: %s", output.path, error)
    return removed_count


def _find_waiting_jobs(now: datetime) -> set[str]:
    """Return the ended jobs whose site was offline at their end, and has not had the time to fetch what they left."""
    jobs = Job.objects.filter(deployment__completed_at__gt=now - timedelta(seconds=NUMBERS.log_kept_s))
    heard_late = Q(confirmed_at__gt=F("deployment__completed_at") + timedelta(seconds=NUMBERS.job_away_s))
    heard_recently = Q(confirmed_at__gt=now - timedelta(seconds=NUMBERS.remote_logs_late_s))
    return set(jobs.filter(Q(over=False) | (heard_late & heard_recently)).values_list("pk", flat=True))


def _sweep_site_storage(now: datetime) -> None:
    """Apply the same limits to the site's storage. The copy in the home goes too, or it would be stored again."""
    files = {
        get_stored_file_path(file): file
        for file in list_stored_files().filter(group__startswith=f"{DEPLOYMENTS}/")
    }
    names = {path: path.relative_to(get_logs_root()).parts[0] for path in files}
    rows = Deployment.objects.only("status", "owner", "site", "series", "asleep_at", "off_hours_at").in_bulk(
        set(names.values())
    )
    for name in set(names.values()) - rows.keys():
        remove_deployment_folder(name)
    waiting = _find_waiting_jobs(now)
    ended = [
        RetainedOutput(path, file.modified_ns / NS, file.size_bytes, row.owner_id, row.is_array_task)
        for path, file in files.items()
        if (row := rows.get(names[path])) and not row.expected_to_run and row.pk not in waiting
    ]
    logs = [output for output in ended if output.path.name != RESULTS_ARCHIVE]
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    for output in select_outputs_to_remove(logs, **limits, max_bytes=NUMBERS.log_kept_max_bytes):
        _remove_log(output.path.parent)
        drop_stored_files(list_stored_files(files[output.path].group).filter(name=files[output.path].name))


def _remove_log(folder: Path) -> None:
    """Remove the log of an attempt, but not results that wait for their conversion."""
    if not (folder / RESULTS_ARCHIVE).exists():
        shutil.rmtree(folder, ignore_errors=True)
        return
    for path in list(folder.rglob("*")):
        if path.name != RESULTS_ARCHIVE and not path.is_dir():
            path.unlink(missing_ok=True)


def _list_attempt_logs(folder: Path, owner: int) -> Iterator[RetainedOutput]:
    """Yield the log of each attempt. Earlier releases stored the files in the allocation's own folder."""
    for allocation in folder.iterdir():
        if not allocation.is_dir():
            continue
        old = allocation / "stdout.log"
        log_folders = (
            [allocation] if old.is_file() and not old.is_symlink() else list(allocation.glob(f"{PREFIX}*"))
        )
        for log_folder in log_folders:
            inside = [path for path in log_folder.rglob("*") if path.is_file() and not path.is_symlink()]
            files = [path.stat() for path in inside if path.name not in (RESULTS_ARCHIVE, COPY_MARKER)]
            if files:
                yield RetainedOutput(
                    log_folder,
                    max(stat.st_mtime for stat in files),
                    sum(stat.st_size for stat in files),
                    owner,
                )
