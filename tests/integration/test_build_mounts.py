"""The caches and the secrets of builds, on a real engine."""

import base64
from pathlib import Path

import pytest
from docker import DockerClient

from deployments.formats.bundle import CACHES_VOLUME
from tests.integration.docker_builds import Build
from tests.integration.docker_rig import Rig
from tests.support.executors.built_images import build_and_run
from workers.executors.base import ExecutorError
from workers.images.base import REFERENCE
from workers.images.building import caches
from workers.volumes.folders import scan_volume_folders

FILLS = f"FROM {REFERENCE}\nRUN --mount=type=cache,target=/c "


def test_a_cache_serves_the_next_build_of_its_owner_only_until_it_is_cleaned(rig: Rig, build: Build) -> None:
    def seen(word: str, **changes: object) -> list[str]:
        return build_and_run(
            rig, build(f"{FILLS} touch /c/{word}; ls /c > /seen", "cat", "/seen", **changes)
        )[1].split()

    assert seen("a") == ["a"]
    assert seen("b", owner_did=build.second) == ["b"]
    assert caches.delete_unused_caches(rig.home, 3600) == 0
    assert seen("c") == ["a", "c"]
    # The node measures them, and counts them for their owners, like any volume.
    assert [name for _, name in scan_volume_folders(rig.home)] == [CACHES_VOLUME] * 2
    assert caches.delete_unused_caches(rig.home, 0) > 0
    assert not scan_volume_folders(rig.home)


def test_cache_that_exceeds_the_disk_limit_fails_the_build(rig: Rig, build: Build) -> None:
    text = f"{FILLS} head -c 3000000 /dev/zero > /c/large; sleep 100"
    with pytest.raises(ExecutorError, match="it does not fit: no room"):
        rig.docker.start(build(text, too_large=lambda size: "no room" if size > 2_000_000 else ""))


def test_a_cache_in_use_is_not_cleaned_and_a_locked_one_makes_the_next_build_wait(tmp_path: Path) -> None:
    def waits() -> None:
        raise TimeoutError

    def fill(folder: Path) -> None:
        (folder / caches.FILES).mkdir()

    first, second = (caches.BuildCaches(tmp_path, "did:key:owner", waits) for _ in range(2))
    with first.acquire("key", fill, shared=True, anew=False) as folder:
        (folder / "file").touch()
        caches.delete_unused_caches(tmp_path, 0)
        with second.acquire("key", fill, shared=True, anew=False) as same:
            assert (same / "file").exists()
        with pytest.raises(TimeoutError), second.acquire("key", fill, shared=False, anew=False):
            pass
    with caches.BuildCaches(tmp_path, "did:key:owner", waits).acquire(
        "key", fill, shared=True, anew=True
    ) as folder:
        assert not any(folder.iterdir())


def test_build_secret_reaches_the_command_but_not_the_image_log_or_cache_key(
    rig: Rig, build: Build, docker_client: DockerClient
) -> None:
    text = (
        f"FROM {REFERENCE}\n"
        "RUN --mount=type=secret,id=key --mount=type=secret,id=key,env=KEY "
        'echo "file $(cat /run/secrets/key), variable $KEY."; echo ${#KEY} > /length\n'
    )
    value = b"correct horse battery"

    def secrets(data: bytes, name: str = "mine") -> dict[str, object]:
        return {"secrets": [{"id": "key", "secret": name, "base64": base64.b64encode(data).decode()}]}

    request = build(text, "sh", "-c", "cat /length; find / -xdev -name secrets", build=secrets(value))
    said, wrote = build_and_run(rig, request)
    assert "file ***, variable ***.\n" in said and "secrets" not in wrote and wrote.startswith("21\n")
    image = build.image_of(request)
    assert value not in b"".join(docker_client.api.get_image(image))
    assert value.decode() not in str(
        [docker_client.api.inspect_image(image), docker_client.api.history(image)]
    )
    assert not any(value in path.read_bytes() for path in (rig.home / "work").rglob("*") if path.is_file())
    assert len(docker_client.containers.list(all=True, filters={"label": f"dms.node={rig.node}"})) == 1
    assert build.image_of(build(text, build=secrets(b"another value"))) == image
    assert build.image_of(build(text, build=secrets(value, "another name"))) != image
    said, _ = build_and_run(rig, build(f"{text}LABEL a=b\n", "true", build=secrets(b"another value")))
    assert "unchanged since an earlier build" in said
