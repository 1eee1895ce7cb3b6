"""How late the workers of a home are, and whether they run at all. Standard library only, as `status` uses it.

The workers keep it in the times of files in the home's folder `run`. So a reader needs neither the database nor the
broker, which may be the slow ones.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import is_file_locked

NODE_LOCK: Final = "node.lock"
DUE: Final = "due."
PULSE: Final = "pulse"
AWAKE: Final = "awake"


def is_worker_running(run: Path) -> bool:
    """Say whether a worker holds the home's node, however slow it is. The kernel frees the lock of a dead one."""
    return is_file_locked(run / NODE_LOCK)


def record_next_due(run: Path, queue: str, at: float) -> None:
    """Note when the next periodic task of a queue should begin."""
    _set_mtime(run / f"{DUE}{queue}", at)


def read_periodic_delay_s(run: Path) -> float:
    """Return for how long a periodic task has been waiting on the slowest queue; 0 without a worker."""
    now = time.time()
    late = max((now - (_read_mtime(file) or now) for file in run.glob(f"{DUE}*")), default=0.0)
    return late if late > 0 and is_worker_running(run) else 0.0


def record_worker_pulse(run: Path) -> None:
    """Note that the node's worker has reached the database. After a gap, that is the end of a stall."""
    now = time.time()
    if _is_stalled(_read_mtime(run / PULSE), now):
        _set_mtime(run / AWAKE, now)
    _set_mtime(run / PULSE, now)


def find_last_stall_end(run: Path) -> float | None:
    """Return the end of the last stall, which is now if it lasts; None if there was none, or no worker runs.

    The silence of another machine counts only from then on: before, this one may not have listened.
    """
    now = time.time()
    since = now if _is_stalled(_read_mtime(run / PULSE), now) else _read_mtime(run / AWAKE)
    return since if since and is_worker_running(run) else None


def _is_stalled(pulsed_at: float | None, now: float) -> bool:
    return pulsed_at is not None and now - pulsed_at > max(NUMBERS.stall_s, 2 * NUMBERS.node_beat_s)


def _read_mtime(file: Path) -> float | None:
    with suppress(FileNotFoundError):
        return file.stat().st_mtime
    return None


def _set_mtime(file: Path, at: float) -> None:
    with suppress(OSError):  # a full disk
        os.close(os.open(file, os.O_CREAT | os.O_WRONLY, 0o600))
        os.utime(file, (at, at))
