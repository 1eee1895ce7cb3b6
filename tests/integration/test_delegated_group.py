"""A delegated control group of version 2, as systemd makes it: with the site's own processes in it."""

import errno
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.process.cgroups import SITE, enable_child_limits
from workers.executors.usage import read_cgroup_mounts

# Of these the kernel refuses to limit children while processes are in the group; which ones version 2 has depends on
# what version 1 has taken.
DOMAIN = ("memory", "io", "hugetlb", "rdma", "misc")


@pytest.fixture
def unit() -> Iterator[tuple[Path, str, subprocess.Popen[bytes]]]:
    """Give a group with a process in it, a controller that it may hand on, and the process."""
    require("root")
    mount = read_cgroup_mounts().unified
    offered = (mount / "cgroup.controllers").read_text().split() if mount else []
    controller = next((name for name in DOMAIN if name in offered), "")
    if mount is None or not controller:
        pytest.skip("control groups of version 2 with a controller are not mounted here")
    handed_on = mount / "cgroup.subtree_control"
    before = handed_on.read_text().split()
    handed_on.write_text(f"+{controller}")
    folder = mount / f"dms-test-{os.getpid()}"
    folder.mkdir()
    process = subprocess.Popen(["sleep", "600"])
    try:
        (folder / "cgroup.procs").write_text(str(process.pid))
        yield folder, controller, process
    finally:
        process.kill()
        process.wait()
        for inner in (folder / "sandbox", folder / SITE, folder):
            if inner.exists():
                wait_for(partial(_removed, inner), timeout_s=30, what=f"the end of {inner}")
        if controller not in before:
            handed_on.write_text(f"-{controller}")


def _removed(folder: Path) -> bool:
    try:
        folder.rmdir()
    except OSError as error:
        assert error.errno == errno.EBUSY, error
        return False
    return True


def test_cgroup_can_limit_children_after_its_processes_move_to_a_subgroup(
    unit: tuple[Path, str, subprocess.Popen[bytes]],
) -> None:
    folder, controller, process = unit
    with pytest.raises(OSError, match="busy") as refused:
        enable_child_limits(folder, folder / "elsewhere", (controller,))
    assert refused.value.errno == errno.EBUSY

    enable_child_limits(folder, folder, (controller,))
    assert controller in (folder / "cgroup.subtree_control").read_text().split()
    assert (folder / "cgroup.procs").read_text() == ""
    assert (folder / SITE / "cgroup.procs").read_text().split() == [str(process.pid)]

    sandbox = folder / "sandbox"
    sandbox.mkdir()
    assert controller in (sandbox / "cgroup.controllers").read_text().split()
    # The next sandbox finds room, and so does a worker that is in the lower group itself.
    enable_child_limits(folder, folder / SITE, (controller,))
    assert process.poll() is None
