"""`tests/times.csv`: how long each module takes in each run, and what it waits for.

`--times` measures both. It looks ten times a second where the test is, so the time of a fixture counts for the
module that needed it first.
"""

from __future__ import annotations

import csv
import signal
import threading
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from types import FrameType

import pytest

from tests.launcher.parts import TESTS

TABLE = TESTS / "times.csv"
COLUMNS = ("run", "module", "seconds", "waits for")
LOOK_S = 0.1
# The first entry counts whose text is in a frame of the stack. A frame is written as `file:function`.
WAITS = {
    "support/site.py:up": "a site's start",
    "support/testbed.py:up": "a site's start",
    "support/site.py:running_site": "a site's stop",
    "support/testbed.py:made": "a site's stop",
    "/playwright/": "the browser",
    ":wait_for": "a result",
    "support/forked.py:": "commands",
    "/site-packages/docker/": "Docker",
    "/subprocess.py:": "other programs",
}
OWN = "its own process"
Row = dict[str, str]


def rows() -> list[Row]:
    with TABLE.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def seconds_in(run: str) -> dict[str, float]:
    """Return the time of each module in a run."""
    return {row["module"]: float(row["seconds"]) for row in rows() if row["run"] == run}


def row_of(run: str, module: str, seconds: float, waits: Counter[str]) -> Row:
    """Return a module's row, which names what takes at least a fifth of its time."""
    shares = ((what, part / waits.total()) for what, part in waits.most_common())
    text = "; ".join(f"{what} {share:.0%}" for what, share in shares if share >= 0.2)
    return dict(zip(COLUMNS, (run, module, f"{seconds:.1f}", text if seconds >= 1 else ""), strict=True))


def store(run: str, measured: Iterable[Row]) -> None:
    """Replace the rows of a run."""
    kept = [row for row in rows() if row["run"] != run]
    with TABLE.open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, COLUMNS, lineterminator="\n")
        writer.writeheader()
        writer.writerows(sorted([*kept, *measured], key=lambda row: (row["run"], row["module"])))


def wait_of(stack: str) -> str:
    return next((what for mark, what in WAITS.items() if mark in stack), OWN)


class Measuring:
    """The plugin of `--times`. A worker sends what it has seen with each report."""

    def __init__(self, config: pytest.Config, run: str) -> None:
        self._run = run
        self._is_worker = hasattr(config, "workerinput")
        self._looks: Counter[str] = Counter()
        self._seconds: Counter[str] = Counter()
        self._waits: Mapping[str, Counter[str]] = defaultdict(Counter)

    def pytest_collection_finish(self) -> None:
        # Python 3.11 may crash if a thread reads the stack of another one, so a signal makes the test read its own.
        signal.signal(signal.SIGURG, self._look)
        threading.Thread(target=_remind, args=(threading.get_ident(),), daemon=True).start()

    def _look(self, _signal: int, frame: FrameType | None) -> None:
        codes = (one.f_code for one, _ in traceback.walk_stack(frame))
        self._looks[wait_of(" ".join(f"{code.co_filename}:{code.co_name}" for code in codes))] += 1

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        looks, self._looks = self._looks, Counter()
        report.looks = dict(looks)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        module = report.nodeid.partition("::")[0].removeprefix("tests/")
        self._seconds[module] += report.duration
        self._waits[module].update(getattr(report, "looks", {}))

    def pytest_sessionfinish(self) -> None:
        if not self._is_worker:
            measured = self._seconds.items()
            store(self._run, (row_of(self._run, one, seconds, self._waits[one]) for one, seconds in measured))


def _remind(thread: int) -> None:
    while True:
        time.sleep(LOOK_S)
        signal.pthread_kill(thread, signal.SIGURG)
