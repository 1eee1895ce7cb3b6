"""`tests/times.csv`: the seconds that each module takes in each suite, and the plugin that records them."""

import csv
import fcntl
from collections import Counter
from collections.abc import Mapping

import pytest

from capabilities.rules.product import ROOT

TESTS = ROOT / "tests"
TABLE = TESTS / "times.csv"
# The keys are a suite and a module.
type Times = Mapping[tuple[str, str], float]


def load_times() -> Times:
    """Return the recorded times."""
    with TABLE.open(encoding="utf-8", newline="") as file:
        return {(row["suite"], row["module"]): float(row["seconds"]) for row in csv.DictReader(file)}


def save_times(measured: Times) -> None:
    """Add these times to the table, or replace them there. Deleted modules lose their rows."""
    with TABLE.open("r+", encoding="utf-8", newline="") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        times = {**load_times(), **measured}
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(("suite", "module", "seconds"))
        for (suite, module), seconds in sorted(times.items()):
            if (TESTS / module).exists():
                writer.writerow((suite, module, f"{seconds:.1f}"))
        file.truncate()


class TimeRecorder:
    """The plugin of `--times`. A fixture's time counts for the module that needs it first."""

    def __init__(self) -> None:
        self._seconds: Counter[tuple[str, str]] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        suite = dict(report.user_properties)["suite"]
        self._seconds[suite, report.fspath.removeprefix("tests/")] += report.duration

    def pytest_sessionfinish(self) -> None:
        save_times(self._seconds)
