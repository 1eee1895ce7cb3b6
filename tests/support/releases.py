"""The earlier releases, by their commits. The shared data has a folder for each, with its source and its check."""

import re
import shutil
import tarfile
from pathlib import Path

from dmsweb.testbed.release import unpack
from tests.support.builds import build_lock
from tests.support.home import HOME
from tests.support.require import ROOT, require

V0_1, V0_2, V0_3, V0_4, V0_5, V0_6 = "8546801", "5627d4a", "6d82045", "037e08d", "618cb864", "07615f2f"
V0_7 = "0ec8b6f40"
PIN = re.compile(rb"^\S+==\S+", re.MULTILINE)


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
            unpack(str(_omit_needless_launcher(get_release_source(release))), folder)
            finished.touch()
    return folder


def _omit_needless_launcher(source: Path) -> Path:
    """Return the archive, without `dms` if the tests have the packages of its lock file. Then none are installed."""
    with tarfile.open(source) as archive:
        members = {Path(member.name): member for member in archive}
        lock = archive.extractfile(members[Path("requirements.txt")]).read()
        if PIN.findall(lock) != PIN.findall((ROOT / "requirements.txt").read_bytes()):
            return source
        del members[Path("dms")]
        with tarfile.open(copy := HOME / source.name, "w:gz", compresslevel=1) as reduced:
            for member in members.values():
                reduced.addfile(member, archive.extractfile(member) if member.isfile() else None)
    return copy
