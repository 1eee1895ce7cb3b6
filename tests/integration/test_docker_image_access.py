"""Who may use the images that builds, private pulls and the machine's owner leave on a real engine."""

import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker import DockerClient
from docker.errors import APIError, NotFound
from docker.utils import parse_repository_tag

from deployments.rules.images import PinnedImage
from tests.integration.docker_builds import Build
from tests.integration.docker_registry import (
    Registry,
    push,
    run_registry,
    write_docker_config,
)
from tests.integration.docker_rig import Rig
from tests.support.engine import is_podman
from workers.docker.engine import Engine
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images import access, checks, supply
from workers.images.base import REFERENCE

LOGIN = {"username": "user", "password": "secret"}
STRANGER = "did:key:stranger"
GUEST = {"is_guest": True, "withholds_logins": True}


def refusal(rig: Rig, image: str, **changes: Any) -> ExecutorError:
    """Return why a stranger does not get the image."""
    with pytest.raises(ExecutorError) as refused:
        rig.docker.stock.pull(rig.request(params={"image": image}, owner_did=STRANGER, **changes))
    return refused.value


def is_hidden(rig: Rig, image_id: str, **changes: Any) -> bool:
    """Say whether a stranger gets the same answer for an id as if there were no such image."""
    answers = [refusal(rig, said, **changes).detail.replace(said, "") for said in (image_id, "0" * 12)]
    return answers[0] == answers[1]


def steps_of(rig: Rig, client: DockerClient, request: ExecutionRequest) -> list[str]:
    """Build; return the ids of the image and of its steps, without those of the base image."""
    rig.docker.start(request)
    (container,) = client.containers.list(
        all=True, filters={"label": f"dms.execution={request.execution_id}"}
    )
    steps = [container.attrs["Image"]]
    while parent := client.api.inspect_image(steps[-1]).get("Parent"):
        steps.append(f"sha256:{parent.removeprefix('sha256:')}")
    return steps[:-1]


@pytest.mark.engines
def test_intermediate_build_images_are_hidden_from_other_users_and_sites(
    rig: Rig, other: Rig, build: Build, docker_client: DockerClient
) -> None:
    text = f"FROM {REFERENCE}\nCOPY a.txt /a.txt\nENV A=b\nRUN true\n"
    steps = steps_of(rig, docker_client, build(text, "true"))
    # On Podman, two more steps make sure that the base image has no ONBUILD.
    assert len(steps) == (6 if is_podman() else 4)
    (name,) = docker_client.images.get(steps[0]).tags
    for node in (rig, other):  # the other one has no records, like a restored backup
        for step in steps:
            for said in (step, step.removeprefix("sha256:")[:12]):
                assert is_hidden(node, said)
        assert "you have built no image" in refusal(node, name).detail
    short = {"image": steps[1].removeprefix("sha256:")[:6], "pull_policy": "never"}
    with pytest.raises(ExecutorError, match="is not on this machine"):
        rig.docker.start(rig.request(params=short, owner_did=STRANGER))
    copied = steps[-2].removeprefix("sha256:")
    for line in (
        f"FROM {copied}",
        f"COPY --from={copied} /a.txt /",
        f"RUN --mount=from={copied},target=/x true",
    ):
        with pytest.raises(ExecutorError, match="you have no image"):
            rig.docker.start(build(f"FROM {REFERENCE}\n{line}\n", "true", owner_did=build.second))


def test_build_cache_is_used_only_by_its_owner(rig: Rig, build: Build, docker_client: DockerClient) -> None:
    text = f"FROM {REFERENCE}\nCOPY a.txt /a.txt\nRUN true\n"
    first = steps_of(rig, docker_client, build(text, "true"))
    again = steps_of(rig, docker_client, build(f"{text}ENV A=b\n", "true"))
    second = steps_of(rig, docker_client, build(text, "true", owner_did=build.second))
    assert not set(second) & set(first)
    assert again[1:] == first


def test_leftovers_of_a_failed_build_are_private_and_counted_to_their_owner(
    rig: Rig, build: Build, docker_client: DockerClient
) -> None:
    word = uuid.uuid4().hex
    request = build(f"FROM {REFERENCE}\nCOPY a.txt /a.txt\nLABEL left={word}\nCOPY none /\n")
    with pytest.raises(ExecutorError, match="none"):
        rig.docker.start(request)
    (left,) = docker_client.images.list(filters={"label": f"left={word}"})
    assert is_hidden(rig, str(left.id))
    (seen,) = [one for one in rig.docker.stock.list_images() if one.image_id == left.id]
    assert seen.brought and seen.brought.owner == request.owner_did


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("closed"), auth=True) as made:
        yield made


@pytest.fixture
def private(
    closed: Registry, rig: Rig, docker_client: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    """The name of an image that the registry gives only to a login, and that the engine does not have yet."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    repository = f"{closed.host}/{uuid.uuid4().hex}"
    push(docker_client, f"{repository}:1", credentials=LOGIN)
    yield f"{repository}:1"
    for image in docker_client.images.list(name=repository):
        for name in (*image.tags, *image.attrs["RepoDigests"]):
            if name.startswith(repository):  # the base image may have this name, too
                with suppress(NotFound):
                    docker_client.images.remove(name, force=True)
    for volume in docker_client.volumes.list(filters={"label": f"{access.REPOSITORY}={repository}"}):
        with suppress(APIError):
            volume.remove()
    rig.docker.stock.list_images()


def pull(rig: Rig, image: str, **more: str) -> None:
    rig.docker.stock.pull(rig.request(params={"image": image, "registry_login": LOGIN, **more}))


@pytest.mark.engines
def test_privately_pulled_image_is_hidden_from_other_sites_even_after_its_tag_moves(
    rig: Rig, other: Rig, private: str, docker_client: DockerClient
) -> None:
    pull(rig, private)
    old = docker_client.images.get(private)
    assert refusal(other, private).cause is Cause.IMAGE_UNAUTHORIZED
    push(docker_client, private, credentials=LOGIN)
    pull(rig, private, pull_policy="always")
    for node in (rig, other):
        for said in (private, old.attrs["RepoDigests"][0]):
            assert refusal(node, said).cause is Cause.IMAGE_UNAUTHORIZED
        assert is_hidden(node, str(old.id))
    pull(other, old.attrs["RepoDigests"][0])
    rig.docker.stock.remove(str(old.id))
    assert not docker_client.volumes.list(filters={"label": f"{access.IMAGE}={old.id}"})


def test_privately_pulled_image_is_protected_before_its_record_is_written(
    rig: Rig, private: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die(*_: object) -> bool:
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(checks, "_is_public", die)
        pull(rig, private)
    rig.docker.stock.list_images()
    assert "is on this machine" in refusal(rig, private).detail


def test_pull_cannot_expose_an_image_built_locally_for_another_user(
    rig: Rig, build: Build, private: str, docker_client: DockerClient
) -> None:
    step = steps_of(rig, docker_client, build(f"FROM {REFERENCE}\nCOPY a.txt /\nENV A=b\n", "true"))[1]
    docker_client.api.tag(step, *parse_repository_tag(private))
    list(docker_client.api.push(private, stream=True, auth_config=LOGIN))
    if is_podman():  # it would delete the step with its name
        api = docker_client.api
        api.post(f"{api.base_url}/v4.0.0/libpod/images/{step}/untag").raise_for_status()
    else:
        docker_client.api.remove_image(private)
    with pytest.raises(ExecutorError, match="built here for another"):
        pull(rig, private)
    # The containerd store deletes an image with its last name.
    assert not [one for one in docker_client.images.list(all=True) if one.id == step and one.tags]
    assert is_hidden(rig, step)


def test_offer_of_all_images_covers_a_manually_pulled_one_unless_it_may_be_private(
    rig: Rig, closed: Registry, private: str, docker_client: DockerClient, tmp_path: Path, settings: Any
) -> None:
    settings.GUEST_REGISTRIES = [closed.host]
    image = docker_client.images.pull(private, auth_config=LOGIN)
    names = (private, image.attrs["RepoDigests"][0], str(image.id))
    pull(rig, private, pull_policy="always")  # which must not make it one person's
    assert refusal(rig, private, **GUEST).cause is Cause.IMAGE_UNAUTHORIZED
    offered = GUEST | {"allowances": frozenset({"images"})}
    for said in names:
        rig.docker.stock.pull(rig.request(params={"image": said}, owner_did=STRANGER, **offered))
    write_docker_config(tmp_path / "docker", closed.host, "user", "secret")
    for said in names[:2]:
        assert refusal(rig, said, **offered).cause is Cause.IMAGE_UNAUTHORIZED
    assert is_hidden(rig, str(image.id), **offered)
    (tmp_path / "docker" / "config.json").write_text("{damaged")
    assert refusal(rig, private, **offered).cause is Cause.IMAGE_UNAUTHORIZED


@pytest.fixture
def public(tmp_path: Path, settings: Any) -> Iterator[Registry]:
    """A registry without logins, which guests may use."""
    with run_registry(tmp_path / "public") as made:
        settings.GUEST_REGISTRIES = [made.host]
        yield made


@pytest.fixture
def thesis(rig: Rig, public: Registry, docker_client: DockerClient) -> Iterator[str]:
    """The name of an image that the machine's owner has made by hand. Its registry does not have it."""
    rig.run("true")  # makes the base image
    container = docker_client.containers.create(REFERENCE)
    repository = f"{public.host}/{uuid.uuid4().hex}"
    image = container.commit(repository, "1", changes="ENV WORK=thesis")
    container.remove()
    yield f"{repository}:1"
    rig.clean(docker_client)
    with suppress(NotFound):
        docker_client.images.remove(str(image.id), force=True)


def test_guest_runs_a_manually_built_image_only_if_it_is_offered(
    rig: Rig, thesis: str, docker_client: DockerClient
) -> None:
    image_id = str(docker_client.images.get(thesis).id)
    for allowances in (frozenset(), frozenset({"images another:1"})):
        error = refusal(rig, thesis, allowances=allowances, **GUEST)
        assert (error.cause, error.transient) == (Cause.IMAGE_UNAUTHORIZED, False)
        assert f"machines allow images {thesis}" in error.detail
        assert is_hidden(rig, image_id, allowances=allowances, **GUEST)
    for allowance in ("images", f"images {thesis}"):
        params = {"image": thesis, "cmd": ["sh", "-c", "echo $WORK"]}
        assert rig.run(params=params, allowances=frozenset({allowance}), **GUEST)[1] == "thesis\n"
    assert refusal(rig, thesis, **GUEST).cause is Cause.IMAGE_UNAUTHORIZED
    again = replace(rig.request(params={"image": thesis}, **GUEST), image=PinnedImage(image_id))
    with pytest.raises(ExecutorError, match="has not offered it"):
        rig.docker.prepare(again)


@pytest.mark.parametrize("text", ["FROM {}\n", f"FROM {REFERENCE}\nCOPY --from={{}} /bin /stolen\n"])
def test_build_of_a_guest_cannot_read_an_image_that_is_not_offered(
    rig: Rig, build: Build, thesis: str, text: str
) -> None:
    with pytest.raises(ExecutorError, match="has not offered it"):
        rig.docker.prepare(build(text.format(thesis), "true", **GUEST))


def test_image_from_a_registry_that_is_closed_to_guests_is_not_public(
    rig: Rig, public: Registry, docker_client: DockerClient, settings: Any
) -> None:
    settings.GUEST_REGISTRIES = []
    name = f"{public.host}/{uuid.uuid4().hex}:1"
    push(docker_client, name)
    try:
        for owner in ("did:key:colleague", STRANGER):
            rig.docker.stock.pull(rig.request(params={"image": name}, owner_did=owner))
        assert refusal(rig, name, **GUEST).cause is Cause.IMAGE_UNAUTHORIZED
    finally:
        docker_client.images.remove(name, force=True)


@pytest.mark.engines
def test_registry_of_a_guest_cannot_claim_an_image_that_is_not_offered(
    rig: Rig, public: Registry, thesis: str, docker_client: DockerClient
) -> None:
    claimed, image = f"{public.host}/{uuid.uuid4().hex}:1", docker_client.images.get(thesis)
    image.tag(*parse_repository_tag(claimed))
    list(docker_client.api.push(claimed, stream=True))
    docker_client.api.remove_image(claimed)
    assert refusal(rig, claimed, **GUEST).cause is Cause.IMAGE_UNAUTHORIZED
    assert is_hidden(rig, str(image.id), **GUEST)
    assert docker_client.images.get(thesis).tags == [thesis]


def test_tag_that_moves_after_its_check_fails_the_start(
    rig: Rig, private: str, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.run("true")  # makes the base image
    docker_client.images.get(REFERENCE).tag(*parse_repository_tag(private))

    def ready_and_moved(*given: Any) -> dict[str, Any]:
        found = checks.ensure_image_ready(*given)
        pull(rig, private, pull_policy="always")
        return found

    monkeypatch.setattr(supply, "ensure_image_ready", ready_and_moved)
    with pytest.raises(ExecutorError, match="changed during the start") as refused:
        rig.start(params={"image": private, "cmd": []}, owner_did=STRANGER)
    assert refused.value.transient and len(rig.docker.list_executions(rig.node)) == 1


def test_mark_of_a_long_pull_is_renewed(docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, repository = SimpleNamespace(now=time.time()), f"registry.invalid/{uuid.uuid4().hex}"
    monkeypatch.setattr(access, "time", SimpleNamespace(time=lambda: clock.now, monotonic=lambda: clock.now))
    with access.mark_during_pull(Engine(), f"{repository}:1", []) as renew_mark:
        for _ in range(6):
            clock.now += 600
            renew_mark()
            [volume] = docker_client.volumes.list(filters={"label": f"{access.REPOSITORY}={repository}"})
            assert float(volume.attrs["Labels"][access.UNTIL]) > clock.now
    assert not docker_client.volumes.list(filters={"label": f"{access.REPOSITORY}={repository}"})
