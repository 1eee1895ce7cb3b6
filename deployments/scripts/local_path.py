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


def decode_local_paths(value: str) -> list[str]:
    """Return the paths in the value of the variable."""
    return [os.fsdecode(unquote_to_bytes(text)) for text in value.split(":") if text]


def link_local_paths(value: str) -> None:
    """Make each path a link to the project, if it is free and the job's user may."""
    for link in map(Path, decode_local_paths(value)):
        with suppress(OSError):
            # In the project or in a volume, the link would outlive the job.
            above = link.parent.resolve()
            if not any(folder == PROJECT or _is_volume(folder) for folder in (above, *above.parents)):
                above.mkdir(parents=True, exist_ok=True)
                link.symlink_to(PROJECT)


def _is_volume(folder: Path) -> bool:
    """Say whether a folder is a mount. `os.path.ismount` misses one that is on the file system of its parent."""
    with Path("/proc/self/mounts").open(errors="replace") as mounts:
        points = {line.split()[1].replace("\\040", " ") for line in mounts}
    return str(folder) in points - {"/", "/tmp"}  # noqa: S108
