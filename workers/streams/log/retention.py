"""Removes stored logs and results that are too old or too large together, or whose deployment has been deleted."""

from __future__ import annotations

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
from node.workers.rules import is_on_worker_node
from workers.storage.site.attempts import group_of, path_of
from workers.streams.log.storage import COPY, OVER, PREFIX, RESULTS, root

logger = logging.getLogger(__name__)
# A folder younger than this may belong to a row that is not committed yet.
YOUNG_S = 600.0
OF_RESULTS = (RESULTS, OVER)


@dataclass(frozen=True, slots=True)
class Kept:
    """The stored log or results of one attempt, with the time of the last write and the size in bytes."""

    path: Path
    at: float
    size: int
    owner: int = 0
    # The task of an array keeps it for as long as the array is kept, unless all together are too large.
    ageless: bool = False


def too_much(kept: Iterable[Kept], *, now: float, most_s: float, most_bytes: int) -> list[Kept]:
    """Return what to remove: what is too old, and while all is too large, the oldest of the owner who has most."""
    gone: list[Kept] = []
    left: defaultdict[int, list[Kept]] = defaultdict(list)
    held: Counter[int] = Counter()
    for one in sorted(kept, key=lambda one: one.at, reverse=True):
        if now - one.at > most_s and not one.ageless:
            gone.append(one)
        else:
            left[one.owner].append(one)
            held[one.owner] += one.size
    while held.total() > most_bytes:
        ((owner, _),) = held.most_common(1)
        gone.append(left[owner].pop())
        held[owner] -= gone[-1].size
    return sorted(gone, key=lambda one: one.at, reverse=True)


def folder_remove(deployment_id: str) -> None:
    """Remove a deployment's folder with all its logs. Harmless when it does not exist."""
    shutil.rmtree(root() / deployment_id, ignore_errors=True)
    drop_stored_group(group_of(deployment_id))


def sweep(now: datetime) -> int:
    """Remove logs of deleted deployments, too old ones, and the oldest if there are too many; return the number."""
    if is_storage_in_use():
        _storage_sweep(now)
    if not root().is_dir():
        return 0
    folders = {path.name: path for path in root().iterdir() if path.is_dir()}
    rows = Deployment.objects.only("status", "owner", "site", "series", "asleep_at", "off_hours_at").in_bulk(
        list(folders)
    )
    late = now.timestamp() - NUMBERS.remote_logs_late_s
    gone, waiting = 0, _find_waiting_jobs(now)
    ended: list[Kept] = []
    results: list[Kept] = []
    for name, path in folders.items():
        if name not in rows:
            if now.timestamp() - path.stat().st_mtime > YOUNG_S:
                folder_remove(name)
                gone += 1
        elif not (row := rows[name]).expected_to_run and name not in waiting:
            ended += (replace(one, ageless=row.is_array_task) for one in _attempts(path, row.owner_id))
            # These results are the only copy until the host node or the orchestrator has fetched them.
            awaited = is_on_worker_node() or bool(row.site)
            due = (one for one in _results(path, row.owner_id) if not awaited or one.at < late)
            results += (replace(one, ageless=row.is_array_task) for one in due)
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    for one in too_much(results, **limits, most_bytes=NUMBERS.results_kept_max_bytes):
        logger.info("removing the results %s", one.path)
        _results_remove(one.path)
    for one in too_much(ended, **limits, most_bytes=NUMBERS.log_kept_max_bytes):
        logger.info("removing the stored log %s", one.path)
        _log_remove(one.path)
        gone += 1
    return gone


def _find_waiting_jobs(now: datetime) -> set[str]:
    """Return the ended jobs whose site was offline at their end, and has not had the time to fetch what they left."""
    jobs = Job.objects.filter(deployment__completed_at__gt=now - timedelta(seconds=NUMBERS.log_kept_s))
    heard_late = Q(confirmed_at__gt=F("deployment__completed_at") + timedelta(seconds=NUMBERS.job_away_s))
    heard_recently = Q(confirmed_at__gt=now - timedelta(seconds=NUMBERS.remote_logs_late_s))
    return set(jobs.filter(Q(over=False) | (heard_late & heard_recently)).values_list("pk", flat=True))


def _storage_sweep(now: datetime) -> None:
    """Apply the same limits to the site's storage. The copy in the home goes too, or it would be stored again."""
    files = {path_of(file): file for file in list_stored_files().filter(group__startswith=f"{DEPLOYMENTS}/")}
    names = {path: path.relative_to(root()).parts[0] for path in files}
    rows = Deployment.objects.only("status", "owner", "site", "series", "asleep_at", "off_hours_at").in_bulk(
        set(names.values())
    )
    for name in set(names.values()) - rows.keys():
        folder_remove(name)
    waiting = _find_waiting_jobs(now)
    ended = [
        Kept(path, file.modified_ns / NS, file.size_bytes, row.owner_id, row.is_array_task)
        for path, file in files.items()
        if (row := rows.get(names[path])) and not row.expected_to_run and row.pk not in waiting
    ]
    late = now.timestamp() - NUMBERS.remote_logs_late_s
    logs = [kept for kept in ended if kept.path.name != RESULTS]
    # The orchestrator of a job may not have fetched its results yet.
    results = [
        kept
        for kept in ended
        if kept.path.name == RESULTS and (kept.at < late or not rows[names[kept.path]].site)
    ]
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    for kept in too_much(results, **limits, most_bytes=NUMBERS.results_kept_max_bytes):
        _results_remove(kept.path)
        drop_stored_files(list_stored_files(files[kept.path].group).filter(name=files[kept.path].name))
    for kept in too_much(logs, **limits, most_bytes=NUMBERS.log_kept_max_bytes):
        _log_remove(kept.path.parent)
        drop_stored_files(list_stored_files(files[kept.path].group).filter(name=files[kept.path].name))


def _results_remove(path: Path) -> None:
    path.unlink(missing_ok=True)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.with_name(OVER).touch()  # or results from elsewhere would come again


def _log_remove(folder: Path) -> None:
    """Remove the log of an attempt. Its results have limits of their own, so large logs of others do not cost them."""
    if not any((folder / name).exists() for name in OF_RESULTS):
        shutil.rmtree(folder, ignore_errors=True)
        return
    for path in list(folder.rglob("*")):
        if path.name not in OF_RESULTS and not path.is_dir():
            path.unlink(missing_ok=True)


def _attempts(folder: Path, owner: int) -> Iterator[Kept]:
    """Yield the log of each attempt. Earlier releases stored the files in the allocation's own folder."""
    for allocation in folder.iterdir():
        if not allocation.is_dir():
            continue
        old = allocation / "stdout.log"
        found = (
            [allocation] if old.is_file() and not old.is_symlink() else list(allocation.glob(f"{PREFIX}*"))
        )
        for one in found:
            inside = [path for path in one.rglob("*") if path.is_file() and not path.is_symlink()]
            files = [path.stat() for path in inside if path.name not in (*OF_RESULTS, COPY)]
            if files:
                yield Kept(
                    one, max(stat.st_mtime for stat in files), sum(stat.st_size for stat in files), owner
                )


def _results(folder: Path, owner: int) -> Iterator[Kept]:
    """Yield the stored results of each attempt. They may be far larger than all logs, and have a limit of their own."""
    for path in folder.glob(f"*/{PREFIX}*/{RESULTS}"):
        status = path.stat()
        yield Kept(path, status.st_mtime, status.st_size, owner)
