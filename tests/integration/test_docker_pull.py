"""Pulls against a real registry: progress, and each way to fail by its name."""

from collections.abc import Iterator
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
from workers.executors.order import Mount

LOGIN = {"username": "user", "password": "secret"}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("registry")) as made:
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


def test_missing_image_fails_permanently_and_is_named(rig: Rig, store: Registry) -> None:
    for reference in (f"{store.host}/no/such:1", f"{store.host}/app:no-such-tag", "dms.local/other:1"):
        error = refused(rig, reference)
        assert (error.cause, error.transient) == (Cause.IMAGE_MISSING, False), error.detail
        assert reference in error.detail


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
            stranger = {"owner_did": "did:key:stranger", "withholds_logins": True}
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


def test_unreachable_registry_is_a_transient_error(rig: Rig) -> None:
    error = refused(rig, f"127.0.0.1:{find_free_port()}/app:1")
    assert (error.cause, error.transient) == (Cause.REGISTRY_UNREACHABLE, True)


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
