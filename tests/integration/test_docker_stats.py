"""What containers use, against the real engine: by their control groups' files, and by the engine's own answer."""

from collections.abc import Callable

import pytest

from tests.integration.docker_rig import Rig
from tests.support.services import wait_for
from workers.executors import usage
from workers.executors.base import ExecutionStats

MIB = 1 << 20
BUSY = ("sh", "-c", "while :; do :; done")
# A file in memory stays as it is, whatever the shell does with its own.
HOLDS = ("sh", "-c", "head -c 25165824 /dev/zero > /dev/shm/held; sleep 1000")


def stats(rig: Rig, execution_id: str) -> ExecutionStats:
    told = rig.docker.read_stats([execution_id]).get(execution_id)
    assert told is not None
    return told


def until(rig: Rig, execution_id: str, good: Callable[[ExecutionStats], bool], what: str) -> ExecutionStats:
    def look() -> ExecutionStats | None:
        told = stats(rig, execution_id)
        return told if good(told) else None

    found = wait_for(look, what=what, every_s=0.2)
    assert isinstance(found, ExecutionStats)
    return found


def share(rig: Rig, execution_id: str) -> float:
    """Return the percent of one core that it used while at least a fifth of a second of CPU time went by."""
    before = stats(rig, execution_id)
    assert before.cpu_ns is not None
    goal = before.cpu_ns + 400_000_000
    after = until(rig, execution_id, lambda told: (told.cpu_ns or 0) >= goal, "0.4 s of CPU time")
    assert after.cpu_ns is not None
    return 100 * (after.cpu_ns - before.cpu_ns) / (after.read_ns - before.read_ns)


def test_busy_loop_is_limited_to_its_cpu_grant(rig: Rig) -> None:
    execution_id = rig.start(*BUSY, cpu_centicores=20)
    # A loaded machine may give less; never more, but for one period of the limit at each end.
    assert 2 < share(rig, execution_id) < 27


def test_engine_api_stats_match_the_cgroup_stats(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    execution_id = rig.start(*HOLDS, ram_bytes=256 * MIB)
    until(rig, execution_id, lambda told: told.ram_used_bytes >= 24 * MIB, "24 MiB in use")
    seen = stats(rig, execution_id)
    monkeypatch.setattr(usage, "find_cgroup_folders", lambda *_: None)
    asked = stats(rig, execution_id)
    assert asked.ram_limit_bytes == seen.ram_limit_bytes
    assert abs(asked.ram_used_bytes - seen.ram_used_bytes) < 4 * MIB
    assert (asked.cpu_ns or 0) >= (seen.cpu_ns or 0)
    assert asked.rx_bytes is not None
