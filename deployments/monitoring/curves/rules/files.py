"""Which files in a job's results have metrics, and which of them continue each other."""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass
from typing import Final

from deployments.monitoring.results.listing import ResultsListing

FILE_NAMES: Final = ("metrics.csv", "metrics.jsonl")
FILES_MAX: Final = 50
# Lightning begins a new folder at each resume.
VERSION_FOLDER: Final = re.compile(r"(?<![^/])version_(\d{1,9})/(?=[^/]+$)")
# The revision of a file that a later version has continued, and that the listing did not reach.
SUPERSEDED: Final = "superseded"


@dataclass(frozen=True, slots=True)
class MetricsFile:
    """A file by its absolute `path` and its `name` in the results. `revision` changes when its content does."""

    path: str
    name: str
    revision: str

    @property
    def is_json(self) -> bool:
        return self.name.lower().endswith(".jsonl")

    @property
    def log_name(self) -> str:
        """The name that all versions of this file share."""
        return VERSION_FOLDER.sub("", self.name)

    @property
    def version(self) -> int:
        """The number of its version folder, or -1."""
        match = VERSION_FOLDER.search(self.name)
        return int(match[1]) if match else -1


def find_metrics_files(listing: ResultsListing) -> list[MetricsFile]:
    """Return the metrics files, the newest first.

    A listing that has reached its limit lacks the oldest folders, so the earlier versions of a file are assumed.
    """
    files = {
        file.path: MetricsFile(file.path, file.name, f"{file.size_bytes}:{file.changed_at.timestamp()}")
        for file in listing.files
        if posixpath.basename(file.name).lower() in FILE_NAMES
    }
    if not listing.is_complete:
        for file in list(files.values())[:FILES_MAX]:
            for version in range(file.version - 1, -1, -1)[:FILES_MAX]:
                path, name = (
                    VERSION_FOLDER.sub(f"version_{version}/", text) for text in (file.path, file.name)
                )
                files.setdefault(path, MetricsFile(path, name, SUPERSEDED))
    return list(files.values())
