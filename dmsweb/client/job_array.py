"""`JobArray`: the tasks of a grid or of a range of indices, as the Python API returns them."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from capabilities.rules.refusal import Refusal
from dmsweb.client import answers
from dmsweb.client.arrays import (
    DELETE_S,
    ENDED,
    INFO,
    cancel_array,
    fetch_array_info,
    fetch_array_tasks,
    format_array_progress,
)
from dmsweb.client.errors import JobFailed, WaitTimeout
from dmsweb.client.job import Job
from dmsweb.client.session import SiteSession
from dmsweb.client.time_limit import compute_deadline, limit_requests
from dmsweb.client.uploads.task_folders import TaskFolders
from dmsweb.client.waiting import watch_site
from node.pages.rules.states import get_state_label


@dataclass(frozen=True, slots=True)
class Task:
    """One task of an array. `values` are its variables from the grid, and `job` is its last try, if it has begun."""

    index: int
    values: dict[str, str]
    state: str
    reason: str
    exit_code: int | None
    job: Job | None


class JobArray:
    """Tasks that run the same command with different variables.

    The properties show it as it was last read. `refresh`, `wait` and `stop` read it again.
    """

    def __init__(self, session: SiteSession, info: answers.ArrayView, *, found_by: str = "") -> None:
        self.id = info["ID"]
        self.info = info
        self._session = session
        self._found_by = found_by

    def __repr__(self) -> str:
        return f"<JobArray {self.id[:8]} {self.name!r} {format_array_progress(self.info)}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, JobArray) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    @property
    def name(self) -> str:
        """The name that lists show."""
        return self.info["Name"]

    @property
    def state(self) -> str:
        """The word that the dashboard shows, as for a job."""
        return get_state_label(self.info["State"])

    @property
    def ended(self) -> bool:
        """Whether no task waits or runs any more."""
        return self.info["State"] != "running"

    def refresh(self) -> Self:
        """Read the array again, and return it."""
        self.info = self._fetch_info()
        return self

    def _fetch_info(self) -> answers.ArrayView:
        return self._session.call(INFO, {"ID": self.id, "Limit": 0})["Array"]

    def tasks(self) -> list[Task]:
        """Return the tasks as they are now, by index."""
        return [
            Task(
                index=task["Index"],
                values=task.get("Values", {}),
                state=task["State"].capitalize(),
                reason=task["Reason"],
                exit_code=task.get("ExitCode"),
                job=Job(self._session, task["Deployment"]) if task["Deployment"] else None,
            )
            for task in fetch_array_tasks(self._session, self.id)
        ]

    def wait(self, timeout: float | None = None, *, check: bool = True) -> Self:
        """Wait until all tasks have ended, and return the array. It raises as `Job.wait` does."""
        for info in watch_site(self._session, f"array.{self.id}", self._fetch_info, timeout):
            # The checks below read `info`, because another thread's `refresh` may store an older state.
            self.info = info
            if info["State"] != "running":
                break
        else:
            raise WaitTimeout(self)
        if check and info["State"] != "completed":
            reason = "; ".join(filter(None, (format_array_progress(info), info["Reason"])))
            raise JobFailed(self, reason, stopped=info["State"] == "cancelled")
        return self

    def download(self, *, into: str | os.PathLike[str]) -> dict[int, Path]:
        """Copy the log and the results of each ended task to `into/INDEX`, and return these folders by index.

        What an earlier call has copied is not fetched again.
        """
        root = Path(into).expanduser().resolve()
        folders = TaskFolders(
            self._session, self.id, root, fetch_array_info(self._session, self.id, Limit=0)["Results"]
        )
        paths = {}
        for task in fetch_array_tasks(self._session, self.id, ENDED):
            if task["Deployment"]:
                folders.download_task(task)
                paths[task["Index"]] = root / str(task["Index"])
        if folders.lacking:
            detail = f"{len(folders.lacking):,} folders are incomplete, such as {paths[min(folders.lacking)]}"
            raise Refusal("results_incomplete", detail, status=409)
        return paths

    def stop(self, *, wait: bool = True, timeout: float | None = None) -> Self:
        """Cancel the tasks that wait, stop those that run, and return the array. Logs and results stay."""
        with limit_requests(compute_deadline(timeout)):
            cancel_array(self._session, self.id)
            return self.wait(timeout, check=False) if wait else self.refresh()

    def delete(self, *, stop: bool = False) -> None:
        """Delete the ended array with its logs and results; with `stop`, stop it first.

        Another person's array is refused if `Client.get_array` has found it by its name alone.
        """
        request = {"ID": self.id, "FoundBy": self._found_by}
        try:
            self._session.call("/dms/node/deployment/array/delete", request, timeout_s=DELETE_S)
        except Refusal as refusal:
            # The first try comes before the stop, so nothing is stopped for somebody who may not delete it.
            if stop and refusal.code == "array_not_ended":
                self.stop()
                self.delete()
            elif refusal.code != "already_deleted":  # by this very request, before the site crashed
                raise
