"""The reserved image: built from this machine when it is missing or stale, once, whoever asks."""

import os
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
from docker import DockerClient

from capabilities.config.numbers import NUMBERS
from tests.integration.docker_rig import Rig
from workers.docker.engine import Engine
from workers.executors import registry
from workers.executors.base import Cause, ExecutorError
from workers.images import base as base_image
from workers.images import base_files, pull
from workers.networks.names.tool import NetlinkTool


@pytest.fixture
def reserved(monkeypatch: pytest.MonkeyPatch, docker_client: DockerClient) -> Iterator[str]:
    """A reserved name of this test's own, so that others keep theirs."""
    name = f"dms.local/base-{uuid.uuid4().hex}:1"
    monkeypatch.setattr(base_image, "REFERENCE", name)
    yield name
    for found in docker_client.images.list(name=name):
        docker_client.images.remove(name, force=True)
        assert found.id


def obtain(name: str, home: Path) -> None:
    pull.obtain_image(
        Engine(),
        name,
        lock_path=home / "run" / "lock",
        timeout_s=60,
        progress=lambda note: None,
        cancelled=lambda: False,
    )


def test_base_image_is_built_once_by_concurrent_callers_and_replaced_when_stale(
    reserved: str, docker_client: DockerClient, tmp_path: Path
) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: obtain(reserved, tmp_path), range(4)))
    built = docker_client.images.get(reserved)
    obtain(reserved, tmp_path)
    assert docker_client.images.get(reserved).id == built.id
    layer = base_files.build_busybox_layer() or base_files.build_host_tools_layer()
    assert layer is not None and built.labels["dms.content"] == layer.digest()
    # Somebody's older one under the name.
    repository, _, tag = reserved.rpartition(":")
    stale = base_files.BaseImageLayer().build_tar()
    docker_client.api.import_image_from_data(stale, repository=repository, tag=tag)
    old = docker_client.images.get(reserved).id
    obtain(reserved, tmp_path)
    fresh = docker_client.images.get(reserved)
    assert fresh.labels["dms.content"] == layer.digest()
    assert old not in {found["Id"] for found in docker_client.api.images(all=True)}
    if built.id != fresh.id:
        docker_client.images.remove(str(built.id), force=True)


def test_architecture_mismatch_with_the_engine_is_reported(
    reserved: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(base_image.platform, "machine", lambda: "riscv64")  # type: ignore[attr-defined]
    with pytest.raises(ExecutorError, match="riscv64") as refusal:
        obtain(reserved, tmp_path)
    assert refusal.value.cause is Cause.START_FAILED


def test_a_helper_image_that_timed_out_is_built_at_the_next_try(
    reserved: str, rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(base_image, "WITH_PYTHON", reserved)
    engine = Engine()
    engine.client()  # it keeps the usual time limit
    tool = NetlinkTool(engine, rig.node, tmp_path / "lock")
    (tmp_path / "ldd").write_text("#!/bin/sh\nexec sleep 60\n")
    (tmp_path / "ldd").chmod(0o755)
    with monkeypatch.context() as busy:
        busy.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        busy.setattr(base_files, "NUMBERS", replace(NUMBERS, docker_timeout_s=0.1))
        with pytest.raises(ExecutorError) as late:
            tool.describe_unavailability(rig.deployment)
    # With this cause an allocation waits, and its version does not fail.
    assert (late.value.cause, late.value.transient) == (Cause.ENGINE_UNREACHABLE, True)
    assert "/" not in late.value.detail
    assert tool.describe_unavailability(rig.deployment) == ""


def test_executor_registry_returns_one_instance_per_node_and_process() -> None:
    first = registry.get_executors("did:key:registry-test")
    assert registry.get_executors("did:key:registry-test") is first
    assert {"docker", "process", "vm"} == set(first)
    assert registry.get_executors("did:key:another") is not first
    report = registry.availability_report("did:key:registry-test")
    assert report["docker"].available and report["docker"].version
