"""The earlier releases, by their commits. The shared data has a folder for each, with its source and its check."""

import shutil
from pathlib import Path

from dmsweb.testbed.release import unpack
from tests.support.builds import build_lock
from tests.support.home import HOME
from tests.support.require import require

V0_1, V0_2, V0_3, V0_4, V0_5, V0_6 = "8546801", "5627d4a", "6d82045", "037e08d", "618cb864", "07615f2f"
V0_7 = "0ec8b6f40"


def get_release_kit(release: str) -> Path:
    """Return the folder of a release, or end the test with the reason."""
    return Path(require("shared"), "released", release)


def get_release_source(release: str) -> Path:
    """Return the archive of a release's source."""
    return get_release_kit(release) / "source.tar.gz"


def install_release(release: str) -> Path:
    """Return the run's folder with a release and its packages. Callers must not change it."""
    # Not `build_once`, because a virtual environment does not survive the renaming of its folder.
    folder, finished = HOME.parent / f"release-{release}", HOME.parent / f"release-{release}.finished"
    with build_lock(folder.name):
        if not finished.exists():
            shutil.rmtree(folder, ignore_errors=True)
            unpack(str(get_release_source(release)), folder)
            finished.touch()
    return folder
