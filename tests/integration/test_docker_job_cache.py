"""Jobs get their person's cache on the real engine."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.integration.docker_rig import Rig
from workers.executors.docker.starting import job_cache
from workers.storage.cache.folders import get_cache_folder

pytestmark = pytest.mark.ci

# As programs do, it closes its files to other users.
COUNT_RUNS = (
    'umask 077; mkdir -p "$UV_CACHE_DIR" && echo >> "$UV_CACHE_DIR/runs" && wc -l < "$UV_CACHE_DIR/runs"'
)


def run_job(rig: Rig, script: str, person: str = "did:key:ann", **params: Any) -> str:
    cache = get_cache_folder(rig.home, person, params.get("user", ""))
    ended, output = rig.run("sh", "-c", script, params=params, cache=cache)
    assert ended.exit_code == 0, output
    return output.strip()


def test_later_job_finds_only_the_cache_of_its_person_and_user(rig: Rig) -> None:
    confined = {"user": "1234", "read_only": True, "cap_drop": ["ALL"]}

    assert [run_job(rig, COUNT_RUNS) for _ in range(2)] == ["1", "2"]
    assert [run_job(rig, COUNT_RUNS, **confined) for _ in range(2)] == ["1", "2"]
    assert run_job(rig, COUNT_RUNS, "did:key:ann#0123456789abcdef") == "1"


def test_job_runs_without_a_cache_that_the_engine_cannot_find(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    def skip_creation(folder: Path) -> None:
        """Leave the folder missing, as it is for an engine with another file system."""

    monkeypatch.setattr(job_cache, "create_cache_folder", skip_creation)

    assert run_job(rig, 'echo "${UV_CACHE_DIR-unset}"; test ! -e /.dms/cache') == "unset"
