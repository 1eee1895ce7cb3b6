"""Leads those libraries to the cache for which a variable is not enough. The node sets the variables of the others.

Only the folders of their downloads go there. The settings beside them may have tokens, and stay in the container.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from workers.scripts.installer.job_environment import PYTHON
from workers.scripts.installer.protocol import JOB_FOLDER
from workers.scripts.installer.shared_environment import LIBRARY_SETTINGS, keep_files

# By the folder in the user's home, that in the cache.
LINKED_FOLDERS: Final = {
    ".cache/whisper": "whisper",
    ".cache/clip": "clip",
    ".keras/models": "keras/models",
    ".keras/datasets": "keras/datasets",
}
_SET_DATASETS_FOLDER: Final = (
    "import sys, ultralytics; ultralytics.settings.update({'datasets_dir': sys.argv[1]})"
)


def connect_library_folders(cache: Path, shared: Path, packages: Collection[str]) -> None:
    """Give each library its folder in the cache, unless the job or its image has one of its own."""
    with suppress(OSError):  # a user without a home cannot download there, either
        home = Path(os.environ.get("HOME", "/"))
        if _is_unused(home / "nltk_data") and "NLTK_DATA" not in os.environ:
            (cache / "nltk").mkdir(mode=0o755, exist_ok=True)  # NLTK downloads only into a folder that exists
            os.environ["NLTK_DATA"] = str(cache / "nltk")
        if (
            "ultralytics" in packages
            and "YOLO_CONFIG_DIR" not in os.environ
            and not Path("datasets").exists()
        ):
            _configure_ultralytics(cache / "ultralytics", shared / LIBRARY_SETTINGS)
        for usual, cached in LINKED_FOLDERS.items():
            if _is_unused(home / usual):
                (cache / cached).mkdir(parents=True, exist_ok=True)
                (home / usual).parent.mkdir(parents=True, exist_ok=True)
                (home / usual).symlink_to(cache / cached)


def _is_unused(path: Path) -> bool:
    """Say whether a path does not exist, and lies neither in a volume nor in the project."""
    return not os.path.lexists(path) and not any(map(os.path.ismount, list(path.parents)[:-1]))


def _configure_ultralytics(datasets: Path, kept: Path) -> None:
    """Without this, its data sets would be results of the job.

    It discards settings that another release has written. So it writes them itself, once for each environment.
    """
    own = JOB_FOLDER / "ultralytics"
    if kept.exists():
        shutil.copytree(kept, own)
    else:
        own.mkdir()
        done = subprocess.run(
            [PYTHON, "-c", _SET_DATASETS_FOLDER, datasets],
            cwd=JOB_FOLDER,
            env={**os.environ, "YOLO_CONFIG_DIR": str(own), "YOLO_OFFLINE": "true"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        if done.returncode:  # the job will show why
            return
        keep_files(own.rglob("settings.*"), own, kept)
    os.environ["YOLO_CONFIG_DIR"] = str(own)
