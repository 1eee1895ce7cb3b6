"""The folders of a person's cache.

    DMS_HOME/work/volumes/<the person's folder>/.job-cache/<the container's user>

The cache lies among the person's volumes, so that it is measured, listed, counted and deleted like one. A job gets only
the innermost folder, so it cannot put a link in the place of the folder that the engine mounts.
"""

from __future__ import annotations

from pathlib import Path

from deployments.spec.formats.bundle import JOB_CACHE_VOLUME
from workers.storage.cache.rules import name_user_folder
from workers.storage.volume.folders import create_volume_folder, get_owner_folder


def get_cache_folder(home: Path, keeper_id: str, user: str) -> Path:
    """Return the folder for the jobs of a person that run as a user. It may not exist yet."""
    return get_owner_folder(home, keeper_id) / JOB_CACHE_VOLUME / name_user_folder(user)


def create_cache_folder(folder: Path) -> None:
    """Create the folder for a user unless it exists. Only the site may enter the folders above it."""
    folder.parents[1].mkdir(mode=0o700, parents=True, exist_ok=True)
    create_volume_folder(folder)
