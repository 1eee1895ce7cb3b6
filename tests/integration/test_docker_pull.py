"""Pulls against a real registry: progress, and each way to fail by its name."""

import hashlib
import io
import json
import tarfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from tests.integration.docker_registry import (
    Registry,
    push,
    push_platforms,
    run_registry,
    run_relay,
    write_docker_config,
)
from tests.integration.docker_rig import Rig
from tests.support.services import find_free_port
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.order import Mount
from workers.images import pull

LOGIN = {"username": "user", "password": "secret"}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("registry")) as made:
        yield made


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory, docker_client: DockerClient) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("guarded"), auth=True) as made:
        push(docker_client, f"{made.host}/team/tool:1", credentials=LOGIN)
        yield made


def refused(rig: Rig, reference: str, *, running: int = 0, **changes: Any) -> ExecutorError:
    """Return why it does not start; `running`: how many containers of the node there are besides."""
    with pytest.raises(ExecutorError) as refusal:
        rig.docker.start(rig.request(**({"params": {"image": reference, "cmd": []}} | changes)))
    assert len(rig.docker.list_executions(rig.node)) == running
    return refusal.value


def removed(client: DockerClient, reference: str) -> None:
    for found in client.images.list(name=reference):
        client.images.remove(str(found.id), force=True)


@pytest.mark.engines
def test_pull_shows_progress_and_starts(rig: Rig, store: Registry, docker_client: DockerClient) -> None:
    # Podman tells its progress only once a second.
    with run_relay(store.port, 1 << 20) as slow:
        push(docker_client, f"{store.host}/app:1", size=6 << 20)
        reference = f"{slow.host}/app:1"
        try:
            found, _ = rig.run(params={"image": reference, "cmd": []})
        finally:
            rig.clean(docker_client)
            removed(docker_client, reference)
    assert found.cause is Cause.START_FAILED  # started, but the image holds no program
    percents = [int(note.split()[1]) for note in rig.notes]
    assert percents == sorted(percents) and percents[0] == 0 and percents[-1] == 100
    assert len([percent for percent in percents if 0 < percent < 100]) >= 3


@pytest.mark.engines
def test_missing_image_fails_permanently_and_is_named(rig: Rig, store: Registry) -> None:
    for reference in (f"{store.host}/no/such:1", f"{store.host}/app:no-such-tag", "dms.local/other:1"):
        error = refused(rig, reference)
        assert (error.cause, error.transient) == (Cause.IMAGE_MISSING, False), error.detail
        assert reference in error.detail


@pytest.mark.engines
def test_credentials_come_from_the_operators_docker_config(
    rig: Rig, guarded: Registry, docker_client: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reference = f"{guarded.host}/team/tool:1"
    folder = tmp_path / "docker"
    folder.mkdir()
    monkeypatch.setenv("DOCKER_CONFIG", str(folder))
    error = refused(rig, reference)
    assert error.cause is Cause.IMAGE_UNAUTHORIZED and "docker login" in error.detail
    write_docker_config(folder, guarded.host, "user", "wrong")
    assert refused(rig, reference).cause is Cause.IMAGE_UNAUTHORIZED
    write_docker_config(folder, guarded.host, "user", "secret")
    try:
        rig.start(params={"image": reference, "cmd": []})
        assert docker_client.images.get(reference)
    finally:
        rig.clean(docker_client)
        removed(docker_client, reference)


def test_image_pulled_with_a_login_runs_only_for_users_the_registry_authorizes(
    rig: Rig, docker_client: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "docker"
    monkeypatch.setenv("DOCKER_CONFIG", str(config))
    with run_registry(tmp_path / "closed", auth=True) as closed:
        reference = f"{closed.host}/team/own:1"
        push(docker_client, reference, credentials=LOGIN)
        image_of = {"image": reference, "cmd": []}
        try:
            write_docker_config(config, closed.host, "user", "secret")
            rig.start(params=image_of, owner_did="did:key:first")
            # Of another site: the operator's login does not count, its own does.
            stranger = {"owner_did": "did:key:stranger", "for_other_site": True}
            error = refused(rig, reference, running=1, **stranger)
            assert error.cause is Cause.IMAGE_UNAUTHORIZED and "is on this machine" in error.detail
            wrong = image_of | {"registry_login": LOGIN | {"password": "wrong"}}
            error = refused(rig, reference, running=1, params=wrong, **stranger)
            assert error.cause is Cause.IMAGE_UNAUTHORIZED
            rig.start(params=image_of | {"registry_login": LOGIN}, **stranger)
            # Logged out: whoever has had it goes on, nobody else begins.
            (config / "config.json").write_text("{}")
            rig.start(params=image_of, owner_did="did:key:first")
            error = refused(rig, reference, running=3, owner_did="did:key:second")
            assert error.cause is Cause.IMAGE_UNAUTHORIZED
            closed.kill()
            rig.start(params=image_of, owner_did="did:key:first")
            error = refused(rig, reference, running=4, owner_did="did:key:second")
            assert (error.cause, error.transient) == (Cause.REGISTRY_UNREACHABLE, True)
            # By its id it is the same image, and no registry can be asked.
            image_id = str(docker_client.images.get(reference).id).removeprefix("sha256:")
            error = refused(rig, image_id[:20], running=4, owner_did="did:key:second")
            assert "you have no image" in error.detail
        finally:
            rig.clean(docker_client)
            removed(docker_client, reference)


def test_image_for_another_architecture_is_refused_before_it_starts(
    rig: Rig, docker_client: DockerClient
) -> None:
    other = "arm64" if docker_client.version()["Arch"] == "amd64" else "amd64"
    reference = f"dms-test/{other}:1"
    docker_client.images.load(foreign(reference, other))
    try:
        error = refused(rig, reference)
    finally:
        docker_client.images.remove(reference, force=True)
    assert error.cause is Cause.START_FAILED
    assert f"made for linux/{other}, and this machine is linux/" in error.detail


def foreign(reference: str, architecture: str) -> bytes:
    """Return an image of another architecture, as `docker save` writes one."""
    layer, whole = io.BytesIO(), io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("program"))
    digest = hashlib.sha256(layer.getvalue()).hexdigest()
    config = {
        "architecture": architecture,
        "os": "linux",
        "config": {"Cmd": ["/program"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [reference], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer.getvalue()}
    files |= {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    with tarfile.open(fileobj=whole, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return whole.getvalue()


@pytest.mark.engines
def test_unreachable_registry_is_a_transient_error(rig: Rig) -> None:
    error = refused(rig, f"127.0.0.1:{find_free_port()}/app:1")
    assert (error.cause, error.transient) == (Cause.REGISTRY_UNREACHABLE, True)


HUNG_S = 5.0


def hung(reference: str, after: Callable[[], bool]) -> float:
    """Pull from a registry that hangs, and cancel when `after()`. Return the seconds from there to the end."""
    asked_at: list[float] = []

    def cancelled() -> bool:
        if not asked_at and after():
            asked_at.append(time.monotonic())
        return bool(asked_at)

    with pytest.raises(ExecutorError) as refusal:
        pull.pull_image(Engine(), reference, timeout_s=60, progress=lambda note: None, cancelled=cancelled)
    assert refusal.value.cause is Cause.STOPPED
    return time.monotonic() - asked_at[0]


@pytest.mark.engines
def test_a_pull_that_stops_within_a_layer_can_be_cancelled(
    store: Registry, docker_client: DockerClient
) -> None:
    push(docker_client, f"{store.host}/stuck:1", size=8 << 20)
    with run_relay(store.port, most_bytes=2 << 20) as stuck:
        assert hung(f"{stuck.host}/stuck:1", stuck.stalled.is_set) < HUNG_S


def pull_with_timeout(reference: str, timeout_s: float) -> list[str]:
    notes: list[str] = []
    pull.pull_image(Engine(), reference, timeout_s=timeout_s, progress=notes.append, cancelled=lambda: False)
    return notes


def test_only_a_pull_that_stands_still_times_out(store: Registry, docker_client: DockerClient) -> None:
    push(docker_client, f"{store.host}/patient:1", size=4 << 20)
    with (
        run_relay(store.port, most_bytes=2 << 20) as stuck,
        pytest.raises(ExecutorError, match="no progress for 4 s") as refusal,
    ):
        pull_with_timeout(f"{stuck.host}/patient:1", 4)
    assert (refusal.value.cause, refusal.value.transient) == (Cause.REGISTRY_UNREACHABLE, True)
    push(docker_client, f"{store.host}/patient:2", size=4 << 20)
    with run_relay(store.port, 1 << 19) as slow:  # eight seconds
        pull_with_timeout(reference := f"{slow.host}/patient:2", 4)
    docker_client.images.remove(reference)


def test_each_container_runs_the_platform_that_it_names(
    rig: Rig, store: Registry, docker_client: DockerClient, tmp_path: Path
) -> None:
    if docker_client.version()["Arch"] != "amd64":
        pytest.skip("the test needs a processor that runs two platforms")
    reference = push_platforms(store.host, "both", ["amd64", "386"])
    try:
        for number, architecture in enumerate(("amd64", "386")):
            params = {"image": reference, "platform": f"linux/{architecture}", "cmd": []}
            (volume := tmp_path / f"volume-{number}").mkdir()
            mounts, scripts = (Mount(volume, "/data", new=True),), (("first", b"cat /data/made-for"),)
            assert rig.run(params=params, mounts=mounts, scripts=scripts)[1] == f"{architecture * 2}\n"
    finally:
        rig.clean(docker_client)
        removed(docker_client, reference.removesuffix(":1"))  # only the last platform still has the tag
    error = refused(rig, push_platforms(store.host, "other", ["s390x"]))
    assert error.cause is Cause.IMAGE_MISSING and "not made for this machine" in error.detail
