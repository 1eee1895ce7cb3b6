"""Plays a sequence with `uv run` in one folder and with `dms run` in its twin, up to the first difference."""

import difflib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from uv import find_uv_bin

from deployments.rules.states import TERMINAL
from dmsweb.client.history.database import open_history
from dmsweb.client.history.jobs import load_jobs
from dmsweb.home import Home
from tests.e2e.like_local.exceptions import Changes, Exceptions
from tests.e2e.like_local.folder import KEPT_FOLDER, ProjectFolder, Tree
from tests.e2e.like_local.sequence import PROJECT_NAME, Attendance, Command, Operation, Run, Sequence
from tests.support.services import wait_for
from tests.support.site import Site

type Process = subprocess.CompletedProcess[str]

RUN_TIMEOUT_S = 240
CONFLICT_EXIT_CODE = 125


@dataclass(frozen=True)
class Difference:
    """What differs after the first `run_count` runs of a sequence."""

    run_count: int
    report: str


def find_difference(site: Site, sequence: Sequence, *, is_lent: bool) -> Difference | None:
    with tempfile.TemporaryDirectory(prefix="dms-twins-") as parent:
        twins = Twins(site, sequence, Path(parent).resolve(), is_lent=is_lent)
        for number, run in enumerate(sequence.runs, 1):
            if report := twins.compare_run(run):
                return Difference(number, report)
    return None


class Twins:
    """The judge's folder, and the one in which `dms run` is typed."""

    def __init__(self, site: Site, sequence: Sequence, parent: Path, *, is_lent: bool) -> None:
        self._site, self._sequence, self._parent = site, sequence, parent
        self._judged = ProjectFolder(parent / "uv" / PROJECT_NAME, parent / "uv.git")
        self._tested = ProjectFolder(parent / "dms" / PROJECT_NAME, parent / "dms" / PROJECT_NAME / ".git")
        self._exceptions = Exceptions(sequence.dmsignore, is_lent=is_lent)
        for folder in (self._judged, self._tested):
            folder.create_project(sequence)

    def compare_run(self, run: Run) -> str:
        """Run a script both ways. Return a report of what differs, which is empty if nothing does."""
        command = self._sequence.get_command(run)
        for folder in (self._judged, self._tested):
            folder.apply_by_hand(run.before)
            folder.write_script(command, run)
        actual, job_id = self._run_with_dms(command, run)
        if run.attendance is Attendance.DETACH_THEN_REPEAT:
            self._run_with_uv(command, job_id, ())
        expected = self._run_with_uv(command, self._find_last_job_id(), run.meanwhile)
        exit_code = expected.returncode or (CONFLICT_EXIT_CODE if self._exceptions.has_conflict else 0)
        lost_texts = self._exceptions.kept_texts - self._tested.read_kept_texts()
        lines = [
            *_compare_lines("exit code", [str(exit_code)], [str(actual.returncode)]),
            *_compare_lines("output", expected.stdout.splitlines(), actual.stdout.splitlines()),
            *_compare_lines(
                "files", *map(_format_tree, (self._judged.read_tree(), self._tested.read_tree()))
            ),
            *_compare_lines(f"texts in {KEPT_FOLDER}", sorted(lost_texts), []),
        ]
        messages = (f"  {line}" for line in actual.stderr.splitlines())
        return "\n".join([*lines, "dms said:", *messages]) if lines else ""

    def _run_with_dms(self, command: Command, run: Run) -> tuple[Process, str]:
        """Return the last command that the person has typed, and the job's id if it was detached."""

        def run_dms(*words: str) -> Process:
            start = self._tested.top / command.start
            return self._site.cli(*words, folder=start, check=False, timeout_s=RUN_TIMEOUT_S)

        words = ["--queue", *command.format_words(str(self._tested.top))]
        if run.attendance is Attendance.ATTACHED:
            return run_dms("run", *words), ""
        submitted = run_dms("run", "--detach", *words)
        if submitted.returncode:
            return submitted, ""
        job_id = submitted.stdout.strip()
        if run.attendance is Attendance.DETACH_THEN_WAIT:
            self._tested.apply_by_hand(run.meanwhile)
            return run_dms("deployments", "wait", job_id, "--attach"), job_id
        wait_for(
            lambda: self._site.read(f"/deployments/{job_id}/")["status"] in TERMINAL,
            what="the end of the detached job",
            timeout_s=RUN_TIMEOUT_S,
            every_s=0.5,
        )
        return run_dms("run", *words), job_id

    def _find_last_job_id(self) -> str:
        """Return the id with which a result that arrives beside a local file is marked."""
        with open_history(Home(self._site.home)) as history:
            jobs = load_jobs(history, self._tested.top)
        return max(jobs, key=lambda job_id: jobs[job_id].uploaded_at, default="")

    def _run_with_uv(self, command: Command, job_id: str, meanwhile: Iterable[Operation]) -> Process:
        """Run the script without the files that stay at home, and then place what it has changed."""
        folder, exceptions = self._judged, self._exceptions
        uploaded = folder.read_tree()
        folder.write_tree(exceptions.select_job_files(command, uploaded, folder.list_ignored_paths()))
        given = folder.read_tree()
        process = subprocess.run(
            [find_uv_bin(), "run", "--offline", "--no-config", *command.format_words(str(folder.top))],
            cwd=folder.top / command.start,
            env={
                "PATH": os.environ["PATH"],
                "UV_PYTHON": os.path.realpath(sys.executable),
                "UV_CACHE_DIR": str(self._parent / "uv-cache"),
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=RUN_TIMEOUT_S,
            check=False,
        )
        changes = Changes(uploaded, given, folder.read_tree())
        folder.write_tree(uploaded)
        folder.apply_by_hand(meanwhile)
        folder.write_tree(
            exceptions.place_results(command, changes, folder.read_tree(), job_id, process.returncode)
        )
        return process


def _format_tree(tree: Tree) -> list[str]:
    return [f"{path}: {entry.kind} {entry.content!r}" for path, entry in sorted(tree.items())]


def _compare_lines(subject: str, expected: list[str], actual: list[str]) -> list[str]:
    sides = {"-": "only with uv: ", "+": "only with dms:"}
    lines = [f"  {sides[line[0]]} {line[2:]}" for line in difflib.ndiff(expected, actual) if line[0] in sides]
    return [f"{subject}:", *lines] if lines else []
