"""Reads and writes `tests/times.csv`: the seconds of each module in `quick`, in `ci` and in the release's parts."""

import csv
from collections.abc import Mapping

from tests.launcher.parts import TESTS

TABLE = TESTS / "times.csv"
# The keys are a suite or part, and a module.
Times = Mapping[tuple[str, str], float]


def load_times() -> Times:
    """Return the recorded times."""
    with TABLE.open(encoding="utf-8", newline="") as file:
        return {(row["run"], row["module"]): float(row["seconds"]) for row in csv.DictReader(file)}


def save_times(measured: Times) -> None:
    """Add these times to the table, or replace them there. Deleted modules lose their rows."""
    times = {**load_times(), **measured}
    with TABLE.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(("run", "module", "seconds"))
        for (run, module), seconds in sorted(times.items()):
            if (TESTS / module).exists():
                writer.writerow((run, module, f"{seconds:.1f}"))
