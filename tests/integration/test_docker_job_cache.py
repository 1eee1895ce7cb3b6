"""Jobs get their person's cache on the real engine."""

import shutil
from typing import Any

import pytest

from tests.integration.docker_rig import Rig
from workers.caches.folders import get_cache_folder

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
