"""What a home holds is its owner's alone, whoever made it with which modes; a volume stays open to its workload."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from dmsweb.home import Home


@pytest.fixture
def careless() -> Iterator[None]:
    """A umask that keeps nothing from anybody."""
    before = os.umask(0)
    yield
    os.umask(before)


def open_to_others(root: Path) -> set[str]:
    """Return what somebody else may do anything with, from the home on."""
    return {str(path.relative_to(root)) for path in (root, *root.rglob("*")) if path.lstat().st_mode & 0o077}


@pytest.mark.usefixtures("careless")
def test_a_new_home_is_private_whatever_the_umask(tmp_path: Path) -> None:
    home = Home(tmp_path / "home")
    home.create()
    assert open_to_others(home.root) == set()


@pytest.mark.usefixtures("careless")
def test_old_home_is_made_private_except_for_workload_files(tmp_path: Path) -> None:
    home = Home(tmp_path / "home")
    files = ("log/web.log", "db/dms.sqlite3", "work/deployments/d1/n.a/attempt-1/stdout.log", "tls/key.pem")
    for name in (*files, "run/program", "work/volumes/0123/data/theirs", "work/process/n/x/etc/passwd"):
        home.path(name).parent.mkdir(parents=True, exist_ok=True)
        home.path(name).touch()
    home.path("run/program").chmod(0o755)
    outside = tmp_path / "outside"
    outside.touch()
    home.path("log", "link").symlink_to(outside)
    home.create()
    home.restrict_permissions()
    assert open_to_others(home.root) == {
        "log/link",  # a link has no modes
        *("work/volumes/0123/data", "work/volumes/0123/data/theirs"),
        *("work/process/n/x", "work/process/n/x/etc", "work/process/n/x/etc/passwd"),
    }
    assert stat.S_IMODE(home.path("run/program").stat().st_mode) == 0o700
    assert stat.S_IMODE(outside.stat().st_mode) == 0o666
