"""Finds the results that were edited or deleted in a project, so that a continued job does not get them back."""

import os
import posixpath
from pathlib import Path
from typing import Final
from urllib.parse import quote

from dmsweb.client.history.database import open_history
from dmsweb.client.history.results import ResultHistory
from dmsweb.home import Home

# They are part of the ensemble.
PATHS_MAX: Final = 1_000


def list_superseded_paths(home: Home, folder: Path, job_id: str, since: float) -> list[str]:
    """Return the `paths` of the field `superseded` for a job that was created at `since`."""
    with open_history(home) as history:
        paths = set(ResultHistory(history).list_changed_since(folder, since, except_by=job_id))
    paths = {path for path in paths if posixpath.dirname(path) not in paths}
    while len(paths) > PATHS_MAX:  # the upload then decides about whole folders
        depth = max(path.count("/") for path in paths)
        paths = {posixpath.dirname(path) or "." if path.count("/") == depth else path for path in paths}
    return sorted(quote(os.fsencode(path)) for path in paths)
