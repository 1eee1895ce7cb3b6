"""Which files in a job's results have metrics, and which of them continue each other."""

import posixpath
import re
from dataclasses import dataclass
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Final, Literal

from deployments.results.listing import GivenContent, ResultsListing

FileFormat = Literal["csv", "jsonl", "results", "trainer", "events"]
# By the patterns of their names in lower case.
FILE_FORMATS: Final[dict[str, FileFormat]] = {
    "metrics.csv": "csv",
    "metrics.jsonl": "jsonl",
    "results.csv": "results",
    "trainer_state.json": "trainer",
    "*.tfevents.*": "events",
}
FILES_MAX: Final = 50
# Lightning begins a new folder at each resume.
VERSION_FOLDER: Final = re.compile(r"(?<![^/])version_(\d{1,9})/(?=[^/]+$)")
CHECKPOINT_FOLDER: Final = re.compile(r"(?<![^/])(?:tmp-)?checkpoint-(\d{1,12})/(?=[^/]+$)")
# `SummaryWriter` and the Trainer name a folder after the time and the host, and Keras's manual after the time.
START_TIME_FOLDER: Final = re.compile(r"(?<![^/])(?:[A-Z][a-z]{2}\d\d_\d\d-\d\d-\d\d_[^/]*|\d{8}-\d{6})/")
NUMBER: Final = re.compile(r"\d{1,18}")


@dataclass(frozen=True, slots=True)
class MetricsFile:
    """A file by its absolute `path` and its `name` in the results."""

    path: str
    name: str
    format: FileFormat
    size_bytes: int
    changed_at: datetime
    given: GivenContent | None = None

    @property
    def revision(self) -> str:
        """A text that changes when the content does."""
        return f"{self.size_bytes}:{self.changed_at.timestamp()}"

    @property
    def log_name(self) -> str:
        """The name that this file shares with those that it continues or replaces."""
        if self.format == "trainer":
            return CHECKPOINT_FOLDER.sub("", self.name)
        name = VERSION_FOLDER.sub("", self.name)
        if self.format == "events":
            return posixpath.join(posixpath.dirname(START_TIME_FOLDER.sub("", name)), "events.out.tfevents.*")
        return name

    @property
    def order(self) -> tuple[float, ...]:
        """The key that sorts the files of a log from the oldest to the newest."""
        if self.format == "trainer":
            # The state outside the checkpoints is saved at the end.
            checkpoint = CHECKPOINT_FOLDER.search(self.name)
            return (self.changed_at.timestamp(), int(checkpoint[1]) if checkpoint else float("inf"))
        version = VERSION_FOLDER.search(self.name)
        # The name of an event file has the second in which it was begun, the process and a counter.
        numbers = [int(number) for number in NUMBER.findall(posixpath.basename(self.name))]
        return (int(version[1]) if version else -1, *numbers[:1], self.changed_at.timestamp(), *numbers[1:])


def detect_file_format(path: str) -> FileFormat | None:
    """Return the format of a metrics file; None for any other file."""
    name = posixpath.basename(path).lower()
    return next((kind for pattern, kind in FILE_FORMATS.items() if fnmatchcase(name, pattern)), None)


def find_metrics_files(listing: ResultsListing) -> list[MetricsFile]:
    """Return the metrics files, the newest first.

    Each state of a Trainer has its whole history. So only the newest counts, or the one before if that is half written.
    """
    files = [
        MetricsFile(file.path, file.name, file_format, file.size_bytes, file.changed_at, file.given)
        for file in listing.files
        if (file_format := detect_file_format(file.path))
    ]
    states: dict[str, list[MetricsFile]] = {}
    newest = []
    for file in sorted(files, key=lambda file: (file.changed_at, file.order), reverse=True):
        if file.format == "trainer":
            states.setdefault(file.log_name, []).append(file)
        if file.format != "trainer" or len(states[file.log_name]) <= 2:
            newest.append(file)
    return newest
