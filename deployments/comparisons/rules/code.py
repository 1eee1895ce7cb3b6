"""Says which runs of a comparison did not run the same code."""

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS

OLDER_CODE: Final = "Ran other code than the newest run."
OUTDATED_TASK: Final = "Ran the code from before its array was continued with changes."
UNKNOWN_CODE: Final = "The site no longer has the code, which may differ from that of the others."


@dataclass(frozen=True, slots=True)
class MarkedCode:
    """The code of one version of a job. `mark` is empty if it is unknown, and `order` is that of the submissions."""

    mark: str
    upload: str
    version: int
    order: int


@dataclass(frozen=True, slots=True)
class CodeHistory:
    """The versions of each job by its id, the oldest first, and the tasks whose array now has other code."""

    versions: Mapping[str, Sequence[MarkedCode]]
    outdated_tasks: Set[str]
    is_reading: bool

    def get_mark(self, job_id: str) -> str:
        """Return the mark of a job's last version; empty if it has none."""
        return self.versions[job_id][-1].mark if job_id in self.versions else ""

    def find_newest_job(self) -> str:
        """Return the id of the job that has got known code last; empty if none has."""
        return max(
            filter(self.get_mark, self.versions), key=lambda key: self.versions[key][-1].order, default=""
        )

    def map_notes(self) -> dict[str, list[str]]:
        """Return the sentences about each job that has not run the newest code from its start to its end."""
        if self.is_reading:
            return {}
        newest = self.get_mark(self.find_newest_job())
        is_one_upload = len({codes[-1].upload for codes in self.versions.values()}) == 1
        notes: dict[str, list[str]] = {}
        for job_id, codes in self.versions.items():
            notes[job_id], last = [], codes[-1]
            if not last.mark:
                notes[job_id] += [] if is_one_upload else [UNKNOWN_CODE]
                continue
            if job_id in self.outdated_tasks:
                notes[job_id].append(OUTDATED_TASK)
            elif last.mark != newest:
                notes[job_id].append(OLDER_CODE)
            if earlier := [code for code in codes if code.mark not in ("", last.mark)]:
                short_id = job_id[:8]
                command = f"{DMS} compare --diff {short_id}@{earlier[-1].version} {short_id}"
                notes[job_id].append(f"Began with other code; {command} shows the change.")
        return notes

    def has_older_code(self, job_id: str, newest_job: str) -> bool:
        """Say whether a job's code has been changed since."""
        return self.get_mark(job_id) not in ("", self.get_mark(newest_job)) or job_id in self.outdated_tasks
