"""A running site started with an open umask, and after it was left open by an earlier release: nobody else reads it."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.live.operations import deploy, make_ensemble, onboard_when_free, wait_for_status
from tests.support.require import require
from tests.support.site import Site, running_site

SHARED = ("work/volumes/", "work/process/")


def open_to_others(site: Site) -> set[str]:
    """Return what others may do anything with, but for what is inside volumes and sandboxes."""
    found = set()
    # The site runs, so its lock files come and go meanwhile.
    below = [Path(folder, one) for folder, folders, files in os.walk(site.home) for one in folders + files]
    for path in (site.home, *below):
        name = str(path.relative_to(site.home))
        inside = name.startswith(SHARED) and name.count("/") > 2
        with suppress(FileNotFoundError):
            if not inside and not path.is_symlink() and path.stat().st_mode & 0o077:
                found.add(name)
    return found


@pytest.mark.timeout(400)
def test_site_files_are_private_and_workloads_can_still_use_their_volumes() -> None:
    for name in ("assets", "bwrap"):
        require(name)
    before = os.umask(0)
    try:
        with running_site() as site:
            assert open_to_others(site) == set()
            onboard_when_free(site)
            volume = {"type": "local", "name": "kept", "src": "kept", "mount_destination": "/kept"}
            command = "cat /etc/passwd > /kept/file && cat /kept/file"
            task = deploy(site, make_ensemble(command, kind="task", executor="process", volumes=[volume]))
            wait_for_status(site, task, "Completed")
            assert open_to_others(site) == set()
            assert next(Path(site.home, "work", "volumes").glob("*/kept/file")).stat().st_size
            site.cli("down")
            for path in site.home.rglob("*"):
                if not path.is_symlink() and not str(path.relative_to(site.home)).startswith(SHARED):
                    path.chmod(0o777 if path.is_dir() else 0o666)
            site.home.chmod(0o755)
            site.up()
            assert open_to_others(site) == set()
    finally:
        os.umask(before)
