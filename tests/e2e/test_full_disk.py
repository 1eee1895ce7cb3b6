"""A disk that fills while the site runs: said in a sentence everywhere, survived, and gone on from. Its disk is a small
file system of its own."""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

MIB = 1 << 20
SIZE_MIB, NEEDED_MIB = 320, 48
SURVIVE = ("supervisor", "redis", "web", "worker")
SMALL = {
    "DMS_HOME_MIN_FREE_BYTES": str(NEEDED_MIB * MIB),
    "DMS_ONBOARD_MIN_DISK_BYTES": str(MIB),
    "DMS_READY_TIMEOUT_S": "280",
    "DMS_DISK_CHECK_S": "1",
}


@pytest.fixture(scope="module")
def disk() -> Iterator[Path]:
    """An empty file system of bounded size."""
    require("root")
    folder = Path(tempfile.mkdtemp(prefix="dms-disk-"))
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={SIZE_MIB}m,mode=700", "tmpfs", folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)
        folder.rmdir()


@pytest.fixture(scope="module")
def site(disk: Path) -> Iterator[Site]:
    """A site whose home is on that file system."""
    for name in ("cgroup", "docker"):
        require(name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", str(disk))
        with running_site(SMALL) as running:
            running.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "128MiB", "--no-gpu")
            yield running


def fill(disk: Path, leave: int) -> Path:
    """Fill the disk but for `leave` bytes; return the file that does it."""
    filler = disk / "filler"

    def filled() -> bool:
        state = os.statvfs(disk)
        spare = state.f_bavail * state.f_frsize - leave
        if spare > 0:
            # The site writes, too, and may have taken some of the room since it was measured.
            with filler.open("ab") as file, suppress(OSError):
                os.posix_fallocate(file.fileno(), file.tell(), spare)
        return spare <= 0

    wait_for(filled, what="a full disk")
    return filler


def echo(site: Site, word: str) -> subprocess.CompletedProcess[str]:
    words = ("run", "--executor", "process", "--cpu", "0.1", "--disk", "4MiB", "--", "echo", word)
    return site.cli(*words, check=False, timeout_s=300)


def processes(site: Site) -> dict[str, Any]:
    told = site.json("status")["processes"]
    return {one["name"]: (one["pid"], one["restarts"]) for one in told if one["name"] in SURVIVE}


def test_full_disk_is_reported_and_the_site_recovers(site: Site, disk: Path) -> None:
    assert echo(site, "before").stdout == "before\n"
    began = processes(site)
    link = site.json("people", "login-link")["login_url"]
    # New work is refused while the site itself has room to say so.
    filler = fill(disk, NEEDED_MIB * MIB // 2)
    refused = echo(site, "late")
    assert refused.returncode != 0
    words = f"the disk that holds {site.home} is full: "
    assert words in refused.stderr and f"{NEEDED_MIB} MiB are needed" in refused.stderr
    assert "free 48 MiB there" in refused.stderr
    # Nothing is left at all.
    fill(disk, 0)
    made = site.cli("people", "add", "somebody", check=False)
    assert made.returncode != 0
    assert words in made.stderr and "report it" not in made.stderr, made.stderr
    with httpx.Client(base_url=site.url, trust_env=False, timeout=60) as client:
        token = {"Authorization": f"Bearer {site.token}"}
        posted = client.post("/api/v1/dms/token/new", json={"Name": "t"}, headers=token)
        assert posted.status_code == 507, posted.text
        told = posted.json()
        assert told["type"].endswith("disk_full") and words in told["detail"], told
        # A page that writes: whoever logs in gets a session.
        asked = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', client.get(link).text)
        assert asked is not None
        page = client.post(link, data={"csrfmiddlewaretoken": asked[1]}, headers={"Accept": "text/html"})
        assert page.status_code == 507 and "is full" in page.text, page.text[:2000]
    filler.unlink()
    wait_for(lambda: echo(site, "after").stdout == "after\n", timeout_s=120, what="new work")
    assert processes(site) == began
    for name in ("web", "worker", "supervisor"):
        assert "Traceback" not in site.log(name), site.log(name)[-3000:]
