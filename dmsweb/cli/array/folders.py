"""Brings the log and the results of each task into a folder of its own.

    FOLDER/<index>/{stdout.log, stderr.log, results/, task.json}

A task's folder gets its name when it is whole, so a later call brings only what is missing.
"""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from capabilities.rules.refusal import Refusal
from deployments.access.logs import frames
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.patience import patiently
from dmsweb.cli.common.session import Session
from dmsweb.cli.files.results import Results, Wanted

RECORD: Final = "task.json"
# The folders of earlier tries move here: people may have put files of their own into them.
EARLIER: Final = ".earlier"


class OfTask(Output):
    """Names the task in every problem."""

    def __init__(self, index: int) -> None:
        self._index = index

    def problem(self, document: Mapping[str, Any]) -> None:
        """Print the problem."""
        super().problem({**document, "detail": f"task {self._index}: {document['detail']}"})


class Folders:
    """The folders of one array. `results` has the paths that the site keeps, by allocation."""

    def __init__(self, session: Session, root: Path, results: Mapping[str, Sequence[str]]) -> None:
        self.root = root
        # The tasks of which something has not come.
        self.lacking: set[int] = set()
        self._session = session
        self._results = results
        self._seen: dict[int, str] = {}

    def bring(self, task: answers.TaskView) -> None:
        """Bring the last try of an ended task, unless it is here. Raise Refusal if the folder cannot be written."""
        index, key = int(task["Index"]), task["Deployment"]
        if not key or self._seen.get(index) == key:
            return
        self._seen[index] = key
        place = self.root / str(index)
        try:
            there = _record_in(place)
            if (there.get("Deployment"), there.get("Whole")) != (key, True):
                self._replace(place, task)
        except OSError as fault:
            raise Refusal(
                "folder_unwritable", f"{place}: {fault.strerror}", hint="choose another folder with --into"
            ) from None

    def _replace(self, place: Path, task: answers.TaskView) -> None:
        new = place.with_name(f".{place.name}.new")
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(parents=True)
        # Each allocation is tried, also after one that lacks something.
        whole = all([self._allocation(task, key, new) for key in task["Allocations"]])  # noqa: C419
        (new / RECORD).write_text(json.dumps(task | {"Whole": whole}, indent=2) + "\n")
        if place.exists():
            (self.root / EARLIER).mkdir(exist_ok=True)
            place.rename(tempfile.mkdtemp(prefix=f"{place.name}-", dir=self.root / EARLIER))
        new.rename(place)
        (self.lacking.discard if whole else self.lacking.add)(task["Index"])

    def _allocation(self, task: answers.TaskView, key: str, folder: Path) -> bool:
        """Bring the log and the results of one allocation; return whether the site keeps nothing more of it."""
        name = key.rpartition(".")[2]
        if len(self._results) > 1:
            folder /= _inside(name)
            folder.mkdir()
        session = replace(self._session, output=OfTask(task["Index"]), _client=self._session.client)
        whole = True
        for stream in ("stdout", "stderr"):
            try:
                patiently(partial(_log, session, key, stream, folder / f"{stream}.log"))
            except Refusal as refusal:
                session.output.problem({"detail": f"its {stream} did not come back: {refusal.detail}"})
                whole = False
        wanted = [Wanted(path, folder / "results" / _inside(path)) for path in self._results.get(name, ())]
        if not wanted:
            return whole
        results = Results(session, wanted)
        came = results.bring(task["Deployment"], key)
        # A task that has failed need not have left any results.
        return whole and (came or (task["State"] != "done" and results.settled()))


def _record_in(place: Path) -> dict[str, Any]:
    try:
        found = json.loads((place / RECORD).read_bytes())
    except (FileNotFoundError, ValueError):
        return {}
    return found if isinstance(found, dict) else {}


def _inside(path: str) -> Path:
    """Return a relative path that cannot lead upwards: somebody else may have written the ensemble."""
    return Path(*(part for part in path.split("/") if part not in ("", ".", "..")))


def _log(session: Session, allocation: str, stream: str, target: Path) -> None:
    with target.open("wb") as file:
        for kind, data in session.log(f"/allocations/{allocation}/logs/", stream=stream):
            if kind == frames.TEXT:
                file.write(data)
            else:
                session.output.problem({"detail": data.decode(errors="replace").strip(". \n")})
