"""Volumes as people use them: what they hold counts once, what is found costs nothing, and they can be deleted."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.live.operations import IMAGE
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

MIB = 1 << 20


@pytest.fixture(scope="module")
def small() -> Iterator[Site]:
    """A site that offers 1 GiB of disk and looks at disks often."""
    require("docker")
    with running_site({"DMS_DISK_CHECK_S": "1"}) as site:
        site.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "1GiB", "--no-gpu")
        yield site


def run(site: Site, volume: str, disk: str, command: str) -> Any:
    words = ("run", "--cpu", "0.1", "--disk", disk, "-v", f"{volume}:/d", IMAGE, "--", "sh", "-c", command)
    return site.cli(*words, check=False, timeout_s=300)


def disk(site: Site, part: str) -> int:
    return int(site.json("resources")[part]["disk_bytes"])


def test_disk_used_by_volumes_is_not_offered_until_they_are_deleted(small: Site) -> None:
    assert run(small, "kept", "600MiB", "dd if=/dev/zero of=/d/x bs=1M count=500").returncode == 0
    assert 500 * MIB <= disk(small, "volumes") < 501 * MIB
    refused = run(small, "other", "600MiB", "true")
    assert refused.returncode != 0
    assert "volumes hold 500" in refused.stderr and "./dms volumes list" in refused.stderr
    (kept,) = small.json("volumes", "list")["Volumes"]
    assert (kept["Name"], kept["MountedBy"]) == ("kept", [])
    # Who reads what is there is not charged with it, for as long as it likes.
    looked_at = "n=0; while [ $n -lt 8 ]; do cat /d/x >/dev/null; n=$((n+1)); sleep 1; done; echo read"
    reader = run(small, "kept", "100MiB", looked_at)
    assert (reader.returncode, reader.stdout) == (0, "read\n"), reader.stderr
    writer = run(small, "kept", "100MiB", "dd if=/dev/zero of=/d/y bs=1M count=200; sleep 600")
    assert writer.returncode != 0
    assert "disk limit" in writer.stderr and "to its volumes" in writer.stderr
    assert "will be free" in small.cli("volumes", "delete", "kept").stdout
    wait_for(lambda: disk(small, "volumes") == 0, timeout_s=60, what="the room")
    assert run(small, "other", "600MiB", "true").returncode == 0
