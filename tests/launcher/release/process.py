"""The pytest process of one job, and what its report says."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

from tests.launcher.release.jobs import Job
from tests.launcher.release.results import Result, describe_revision

# Exit codes of pytest. A module has no tests if all of them are for the soak, or use no database.
PASSED, FAILED, NO_TESTS = 0, 1, 5


class JobProcess:
    """A started job. Its output goes to the file `log`."""

    def __init__(self, job: Job, checkout: Path, folder: Path, environment: Mapping[str, str]) -> None:
        self.job = job
        self.revision = describe_revision(checkout)
        self.log = folder / job.part.name / Path(job.modules[0].path).with_suffix(".log")
        self.log.parent.mkdir(parents=True, exist_ok=True)
        self._report = self.log.with_suffix(".xml")
        self._report.unlink(missing_ok=True)
        command = [sys.executable, "-m", "tests.launcher", f"--database={job.part.database}"]
        if job.part.engine:
            command.append(f"--engine={job.part.engine}")
        if not job.part.is_repeat:
            command.append("--beyond-ci")
        command += ["-n0", "--continue-on-collection-errors", f"--junit-xml={self._report}"]
        command += sorted(f"tests/{module.path}" for module in job.modules)
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                command,
                cwd=checkout,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # A second Ctrl-C at the terminal must not interrupt its teardown.
                start_new_session=True,
            )

    def has_ended(self) -> bool:
        """Say whether the process has ended."""
        return self._process.poll() is not None

    def interrupt(self) -> None:
        """Press Ctrl-C for it."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGINT)

    def read_results(self) -> dict[str, Result]:
        """Return the result of each module by its path. All have failed if pytest did not end in order."""
        code = self._process.returncode
        if code in (PASSED, FAILED, NO_TESTS) and self._report.exists():
            cases = list(ElementTree.parse(self._report).iter("testcase"))
            results = {module.path: _count_cases(cases, module.path) for module in self.job.modules}
            if code != FAILED or any(result.failed for result in results.values()):
                return results
        return {module.path: Result(failed=1) for module in self.job.modules}


def _count_cases(cases: list[ElementTree.Element], path: str) -> Result:
    prefix = f"tests.{path.removesuffix('.py').replace('/', '.')}."
    result = Result()
    for case in cases:
        # A module that cannot be imported is a case without a class name.
        if not f"{case.get('classname') or case.get('name')}.".startswith(prefix):
            continue
        result.seconds += float(case.get("time", 0))
        outcomes = {child.tag for child in case}
        if outcomes & {"failure", "error"}:
            result.failed += 1
        elif "skipped" in outcomes:
            result.skipped += 1
        else:
            result.passed += 1
    return result
