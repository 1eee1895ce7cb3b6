"""What containers use, against the real engine: by their control groups' files, and by the engine's own answer."""

import os
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest
from docker import DockerClient

from capabilities.config.numbers import NUMBERS
from tests.integration.docker_rig import Rig
from tests.support.relay import run_engine_relay
from tests.support.services import wait_for
from workers.executors import usage
from workers.executors.base import ExecutionStats
from workers.executors.docker import usage as meter
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.container import format_container_name
from workers.images.base import REFERENCE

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


@pytest.mark.engines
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


@pytest.fixture
def stranger(docker_client: DockerClient, rig: Rig) -> Iterator[str]:
    rig.docker.check_availability()
    rig.run("true")  # the base image is there
    container = docker_client.containers.run(
        REFERENCE,
        ["sleep", "1000"],
        detach=True,
        name=f"stranger-{os.getpid()}",
        mem_limit="32m",
        nano_cpus=250_000_000,
    )
    yield str(container.id)
    container.remove(force=True, v=True)


@pytest.mark.engines
def test_foreign_containers_are_seen_with_limits_and_use(rig: Rig, stranger: str) -> None:
    own = rig.start("sleep", "1000")
    found = {one.container_id: one for one in rig.docker.list_external_containers(rig.node)}
    one = found[stranger]
    assert (one.name, one.image, one.state) == (f"stranger-{os.getpid()}", REFERENCE, "running")
    assert (one.cpu_limit_centicores, one.ram_limit_bytes) == (25, 32 * MIB)
    assert one.stats is not None
    assert one.stats.ram_used_bytes > 0
    assert one.since is not None
    assert not one.other_node
    assert not any(rig.docker.inspect(own).execution_id in other.name for other in found.values())


def test_hanging_engine_does_not_delay_stats_of_known_containers(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    known, unknown = rig.start("sleep", "1000"), rig.start("sleep", "1000")
    names = {key: format_container_name(rig.node, key) for key in (known, unknown)}
    with run_engine_relay() as relay:
        measuring = meter.ContainerMeter(Engine(relay.environment))
        assert set(measuring.read({known: names[known]})) == {known}
        relay.silent.set()
        with monkeypatch.context() as patched:
            patched.setattr(meter, "NUMBERS", replace(NUMBERS, stats_timeout_s=0.3))
            for _ in range(3):
                assert set(measuring.read(names)) == {known}
        # It is said once, not with every turn.
        assert len([record for record in caplog.records if "measuring containers" in record.message]) == 1
        relay.silent.clear()
        assert set(measuring.read(names)) == {known, unknown}
