"""Containers that may use more than they reserve: how they share busy cores, and whom the kernel ends for memory."""

import uuid
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.integration.docker_rig import Rig, wait_for
from workers.executors.docker import launch
from workers.executors.docker.rules import container as spec

MIB = 1 << 20
MEMORY = Path("/sys/fs/cgroup/memory")


@pytest.fixture
def group() -> Iterator[Path]:
    """A control group with 300 MiB, in which the kernel chooses as it does on a machine with so much."""
    if not (MEMORY / "memory.limit_in_bytes").exists():
        pytest.skip("needs control groups of version 1")
    folder = MEMORY / f"dms-test-{uuid.uuid4().hex[:12]}"
    folder.mkdir()
    (folder / "memory.limit_in_bytes").write_text(str(300 * MIB))
    yield folder
    # The engine has made one of this name for every controller.
    for made in {path.resolve() for path in MEMORY.parent.glob(f"*/{folder.name}")}:
        # Podman's monitors of commands stay in a group below it for a while.
        if (monitors := made / "conmon").exists():
            wait_for(lambda tasks=monitors / "tasks": not tasks.read_text(), what="the end of the monitors")
            monitors.rmdir()
        made.rmdir()


def test_kernel_kills_the_container_furthest_over_its_memory_reservation(
    group: Path, rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = spec.build_container_document

    def inside(*given: Any, **more: Any) -> dict[str, Any]:
        document = made(*given, **more)
        document["HostConfig"]["CgroupParent"] = f"/{group.name}"
        return document

    monkeypatch.setattr(spec, "build_container_document", inside)
    memory = SimpleNamespace(total=300 * MIB)
    monkeypatch.setattr(launch, "psutil", SimpleNamespace(virtual_memory=lambda: memory))

    def hold(size: int, reserved: int) -> str:
        # `tail` holds it. Once it has ended, writing to it ends the rest.
        command = (
            f"{{ head -c {size * MIB} /dev/zero; while sleep 1; do echo; done; }} | tail -c {size * MIB}"
        )
        return rig.start("sh", "-c", command, ram_bytes=reserved * MIB, ram_limit_bytes=300 * MIB)

    within = hold(180, reserved=200)
    wait_for(lambda: rig.docker.read_stats([within])[within].ram_used_bytes > 180 * MIB, "its memory")
    over = hold(140, reserved=32)
    assert rig.ended(over).exit_code == 137
    assert rig.running(within)
