"""Jobs get their person's cache on the real engine."""

import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from tests.integration.docker_rig import Rig
from workers.images.base import REFERENCE
from workers.storage.cache.folders import get_cache_folder

# As programs do, it closes its files to other users.
COUNT_RUNS = (
    'umask 077; mkdir -p "$UV_CACHE_DIR" && echo >> "$UV_CACHE_DIR/runs" && wc -l < "$UV_CACHE_DIR/runs"'
)


def run_job(rig: Rig, script: str, person: str = "did:key:ann", **params: Any) -> str:
    cache = get_cache_folder(rig.home, person, params.get("user", ""))
    ended, output = rig.run("sh", "-c", script, params=params, cache=cache)
    assert ended.exit_code == 0, output
    return output.strip()


@pytest.mark.ci
def test_later_job_finds_only_the_cache_of_its_person_and_user(rig: Rig) -> None:
    confined = {"user": "1234", "read_only": True, "cap_drop": ["ALL"]}

    assert [run_job(rig, COUNT_RUNS, **confined) for _ in range(2)] == ["1", "2"]
    assert run_job(rig, COUNT_RUNS) == "1"
    assert run_job(rig, COUNT_RUNS, "did:key:ann#0123456789abcdef") == "1"


@pytest.fixture
def image_with_models(rig: Rig, docker_client: DockerClient, tmp_path: Path) -> Iterator[str]:
    """An image whose user has a name, and a model in their home."""
    rig.docker.build_own_images()
    context = tmp_path / "context"
    (context / "root/home/app/.cache/huggingface/hub/model").mkdir(parents=True)
    (context / "root/etc").mkdir()
    (context / "root/etc/passwd").write_text("app:x:1234:1234::/home/app:/bin/sh\n")
    (context / "Dockerfile").write_text(f"FROM {REFERENCE}\nCOPY root /\nUSER app\nENV PIP_CACHE_DIR=/own\n")
    name = f"dms-test/models-{uuid.uuid4().hex}:1"
    docker_client.images.build(path=str(context), tag=name, rm=True)
    yield name
    docker_client.images.remove(name, force=True)


def test_image_chooses_the_user_and_keeps_its_own_folders(rig: Rig, image_with_models: str) -> None:
    run_job(rig, COUNT_RUNS, user="1234")

    output = run_job(
        rig, f'{COUNT_RUNS}; echo "${{HF_HUB_CACHE-unset}} $PIP_CACHE_DIR"', image=image_with_models
    )

    assert output.split() == ["2", "unset", "/own"]


@pytest.mark.engines
def test_kept_container_is_read_and_resumed_after_its_cache_was_cleared(rig: Rig) -> None:
    cache = get_cache_folder(rig.home, "did:key:ann", "")
    command = ("sh", "-c", f"echo >> /attempts; wc -l < /attempts; {COUNT_RUNS}")
    options: dict[str, Any] = {"params": {"keep_container": True}, "cache": cache}
    first, _ = rig.run(*command, **options)

    shutil.rmtree(cache.parent)
    _, chunks = rig.docker.open_archive(first.execution_id, "/attempts")
    assert b"attempts" in b"".join(chunks)

    shutil.rmtree(cache.parent)
    assert rig.run(*command, attempt=2, **options)[1].split() == ["2", "1"]
