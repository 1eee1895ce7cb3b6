"""How late the workers of a home are, and whether they run at all. Standard library only, as `status` uses it.

The workers keep it in the times of files in the home's folder `run`. So a reader needs neither the database nor the
broker, which may be the slow ones.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from node.workers.locks import is_locked

NODE_LOCK: Final = "node.lock"
DUE: Final = "due."
PULSE: Final = "pulse"
AWAKE: Final = "awake"


def worker_runs(run: Path) -> bool:
    """Say whether a worker holds the home's node, however slow it is. The kernel frees the lock of a dead one."""
    return is_locked(run / NODE_LOCK)


def next_due(run: Path, queue: str, at: float) -> None:
    """Note when the next periodic task of a queue should begin."""
    _set(run / f"{DUE}{queue}", at)


def late_s(run: Path) -> float:
    """Return for how long a periodic task has been waiting on the slowest queue; 0 without a worker."""
    now = time.time()
    late = max((now - (_time(file) or now) for file in run.glob(f"{DUE}*")), default=0.0)
    return late if late > 0 and worker_runs(run) else 0.0


def pulse(run: Path) -> None:
    """Note that the node's worker has reached the database. After a gap, that is the end of a stall."""
    now = time.time()
    if _stalled(_time(run / PULSE), now):
        _set(run / AWAKE, now)
    _set(run / PULSE, now)


def awake_since(run: Path) -> float | None:
    """Return the end of the last stall, which is now if it lasts; None if there was none, or no worker runs.

    The silence of another machine counts only from then on: before, this one may not have listened.
    """
    now = time.time()
    since = now if _stalled(_time(run / PULSE), now) else _time(run / AWAKE)
    return since if since and worker_runs(run) else None


def _stalled(pulsed_at: float | None, now: float) -> bool:
    return pulsed_at is not None and now - pulsed_at > max(NUMBERS.stall_s, 2 * NUMBERS.node_beat_s)


def _time(file: Path) -> float | None:
    with suppress(FileNotFoundError):
        return file.stat().st_mtime
    return None


def _set(file: Path, at: float) -> None:
    with suppress(OSError):  # a full disk
        os.close(os.open(file, os.O_CREAT | os.O_WRONLY, 0o600))
        os.utime(file, (at, at))
