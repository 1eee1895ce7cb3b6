"""Removes stored logs and results that are too old or too large together, or whose deployment has been deleted."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from capabilities.rules.numbers import NUMBERS
from deployments.models import Deployment
from deployments.rules import states
from node.workers.rules import on_worker_node
from workers.log.storage import PREFIX, RESULTS, root

logger = logging.getLogger(__name__)
# A folder younger than this may belong to a row that is not committed yet.
YOUNG_S = 600.0


@dataclass(frozen=True, slots=True)
class Kept:
    """The stored log or results of one attempt, with the time of the last write and the size in bytes."""

    path: Path
    at: float
    size: int


def too_much(kept: Iterable[Kept], *, now: float, most_s: float, most_bytes: int) -> list[Kept]:
    """Return what to remove: what is too old, and the oldest of the rest if all is too large."""
    newest_first = sorted(kept, key=lambda one: one.at, reverse=True)
    gone, total = [], 0
    for one in newest_first:
        total += one.size
        if now - one.at > most_s or total > most_bytes:
            gone.append(one)
    return gone


def folder_remove(deployment_id: str) -> None:
    """Remove a deployment's folder with all its logs. Harmless when it does not exist."""
    shutil.rmtree(root() / deployment_id, ignore_errors=True)


def sweep(now: datetime) -> int:
    """Remove logs of deleted deployments, too old ones, and the oldest if there are too many; return the number."""
    if not root().is_dir():
        return 0
    folders = {path.name: path for path in root().iterdir() if path.is_dir()}
    rows = Deployment.objects.filter(pk__in=list(folders))
    states_of = dict(rows.values_list("pk", "status"))
    # Their results are the only copy until the host node or the orchestrator has fetched them.
    fetched_from_here = set(
        (rows if on_worker_node() else rows.exclude(site="")).values_list("pk", flat=True)
    )
    late = now.timestamp() - NUMBERS.remote_logs_late_s
    gone = 0
    ended: list[Kept] = []
    results: list[Kept] = []
    for name, path in folders.items():
        if name not in states_of:
            if now.timestamp() - path.stat().st_mtime > YOUNG_S:
                folder_remove(name)
                gone += 1
        elif states_of[name] in states.TERMINAL:
            ended += _attempts(path)
            results += (one for one in _results(path) if name not in fetched_from_here or one.at < late)
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    for one in too_much(results, **limits, most_bytes=NUMBERS.results_kept_max_bytes):
        logger.info("removing the results %s", one.path)
        one.path.unlink(missing_ok=True)
    for one in too_much(ended, **limits, most_bytes=NUMBERS.log_kept_max_bytes):
        logger.info("removing the stored log %s", one.path)
        _log_remove(one.path)
        gone += 1
    return gone


def _log_remove(folder: Path) -> None:
    """Remove the log of an attempt. Its results have limits of their own, so large logs of others do not cost them."""
    if not (folder / RESULTS).exists():
        shutil.rmtree(folder, ignore_errors=True)
        return
    for path in list(folder.rglob("*")):
        if path.name != RESULTS and not path.is_dir():
            path.unlink(missing_ok=True)


def _attempts(folder: Path) -> Iterator[Kept]:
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
            files = [path.stat() for path in inside if path.name != RESULTS]
            if files:
                yield Kept(one, max(stat.st_mtime for stat in files), sum(stat.st_size for stat in files))


def _results(folder: Path) -> Iterator[Kept]:
    """Yield the stored results of each attempt. They may be far larger than all logs, and have a limit of their own."""
    for path in folder.glob(f"*/{PREFIX}*/{RESULTS}"):
        status = path.stat()
        yield Kept(path, status.st_mtime, status.st_size)
