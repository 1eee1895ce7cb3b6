"""The folders of a person's cache.

    DMS_HOME/work/volumes/<the person's folder>/.job-cache/<the uid of the container's user>

The cache lies among the person's volumes, so that it is measured, listed, counted and deleted like one. A job gets only
the innermost folder, so it cannot put a link in the place of the folder that the engine mounts. Each user has one,
because programs close their files to other users.
"""

import errno
from contextlib import suppress
from pathlib import Path
from typing import Final

from node.volumes.rules import JOB_CACHE_VOLUME
from workers.caches.rules import parse_user_id
from workers.executors.base import Cause, ExecutorError
from workers.volumes.folders import get_owner_folder

# Beside the folders of the users wait the copies of projects.
IDLE_PROJECTS: Final = "projects"


def get_cache_folder(home: Path, keeper_id: str, user: str) -> Path:
    """Return the folder for the jobs of a person that run as a user, or root's if that is a name."""
    return get_owner_folder(home, keeper_id) / JOB_CACHE_VOLUME / str(parse_user_id(user) or 0)


def create_cache_folder(folder: Path) -> None:
    """Create the folder for a user unless it exists. Only the site may enter the folders above it."""
    try:
        folder.parents[1].mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.parent.mkdir(mode=0o700, exist_ok=True)
        folder.mkdir(exist_ok=True)
        with suppress(PermissionError):  # a job has made itself the owner
            folder.chmod(0o777)
    except OSError as error:
        detail = f"its cache cannot be created: {error.strerror}"
        raise ExecutorError(Cause.START_FAILED, detail, transient=error.errno == errno.ENOSPC) from error
