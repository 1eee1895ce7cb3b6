"""Lets a job find its project under the absolute path that it has on the person's computer, as settings files name it.

The path travels in a variable, which a lender of an earlier release ignores. The installer imports this on Python 3.8.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote_to_bytes

LOCAL_PATH_VARIABLE: Final = "DMS_LOCAL_PATH"
PROJECT: Final = Path("/work")


def encode_local_paths(paths: Iterable[str]) -> str:
    """Return the value of the variable."""
    return ":".join(quote(os.fsencode(path)) for path in paths)


def link_local_paths(value: str, project: Path = PROJECT) -> None:
    """Make each path a link to the project, if it is free and the job's user may."""
    for text in filter(None, value.split(":")):
        link = Path(os.fsdecode(unquote_to_bytes(text)))
        with suppress(OSError):
            # In the project or in a volume, the link would outlive the job.
            above = link.parent.resolve()
            if not any(folder == project or _is_volume(folder) for folder in (above, *above.parents)):
                above.mkdir(parents=True, exist_ok=True)
                link.symlink_to(project)


def _is_volume(folder: Path) -> bool:
    """Say whether a folder is a mount. `os.path.ismount` misses one that is on the file system of its parent."""
    with Path("/proc/self/mounts").open(errors="replace") as mounts:
        points = {line.split()[1].replace("\\040", " ") for line in mounts}
    return str(folder) in points - {"/", "/tmp"}  # noqa: S108
