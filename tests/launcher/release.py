"""Runs parts of `.ci/release`, one after the other, and prints one table of their results."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from capabilities.rules.refusal import Refusal
from dmsweb.launch.environment import say
from tests.launcher.parts import Suite
from tests.launcher.run import processes_for, run_tests

ROW = "{:<14}{:>8}{:>8}{:>9}{:>9}  {}"


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a part has ended. `code` is pytest's exit code."""

    part: str
    code: int
    seconds: float
    passed: int = 0
    failed: int = 0
    skipped: int = 0


def run_parts(chosen: Sequence[Suite], arguments: Sequence[str]) -> int:
    """Run each part, also after one has failed; return 0 if all pass. `arguments` go to pytest."""
    outcomes = [_run(part, arguments) for part in chosen]
    print(table(outcomes), flush=True)  # noqa: T201
    return int(any(one.code for one in outcomes))


def table(outcomes: Sequence[Outcome]) -> str:
    """Return a row for each part."""
    rows = [ROW.format("part", "passed", "failed", "skipped", "minutes", "result")]
    for one in outcomes:
        result = "FAILED" if one.code else "ok"
        rows.append(
            ROW.format(one.part, one.passed, one.failed, one.skipped, f"{one.seconds / 60:.1f}", result)
        )
    return "\n".join(rows)


def _run(part: Suite, arguments: Sequence[str]) -> Outcome:
    say(f"== part {part.name}: {part.about}")
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="dms-part-") as folder:
        report = Path(folder, "report.xml")
        own = [f"--part={part.name}", f"--junit-xml={report}"]
        if part.sites > 1:
            own += ["-n", str(processes_for(part.sites))]
        try:
            code = run_tests([*own, *arguments], (part.database,), long=True, engine=part.engine)
        except Refusal as refusal:  # a newer engine needs root, and the other parts may not
            say(refusal.detail)
            code = 1
        return Outcome(part.name, code, time.monotonic() - began, *counts(report))


def counts(report: Path) -> tuple[int, int, int]:
    """Return how many tests of pytest's report passed, failed and were skipped; zeros if it wrote none."""
    if not report.exists():
        return 0, 0, 0
    suite = ElementTree.parse(report).getroot()[0]  # noqa: S314 - pytest has just written it
    tests, failures, errors, skipped = (
        int(suite.attrib[name]) for name in ("tests", "failures", "errors", "skipped")
    )
    return tests - failures - errors - skipped, failures + errors, skipped
