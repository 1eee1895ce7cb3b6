"""A job finds shared memory, an account and a number of threads that fit it, on the real engine."""

from typing import Any

import psutil
import pytest

from tests.integration.docker_rig import Rig
from workers.docker.starting.thread_pools import list_thread_variables

COMPOSE = {"init": False, "keep_container": True}
USE_HOME = 'mkdir "$HOME/.cache" && echo "$USER $(whoami) $(id -g) $HOME"'


def run_script(rig: Rig, script: str, params: dict[str, Any] | None = None, **changes: Any) -> str:
    ended, output = rig.run("sh", "-c", script, params=params, **changes)
    assert ended.exit_code == 0, output
    return output.strip()


@pytest.mark.parametrize(("params", "size_mib"), [({}, 512), (COMPOSE, 64)])
def test_shared_memory_is_half_the_memory_limit_except_in_compose_files(
    rig: Rig, params: dict[str, Any], size_mib: int
) -> None:
    usage = run_script(rig, "df -Pk /dev/shm", params, ram_limit_bytes=1 << 30)
    assert int(usage.splitlines()[1].split()[1]) == size_mib << 10


@pytest.mark.ci
def test_user_without_an_account_gets_a_name_and_a_home(rig: Rig) -> None:
    assert run_script(rig, USE_HOME, {"user": "1234:99"}) == "user1234 user1234 99 /.dms/home"
    chosen = {"user": "1234", "environment": ["HOME=/tmp", "USER=ann"]}
    assert run_script(rig, USE_HOME, chosen) == "ann user1234 0 /tmp"


def test_thread_pools_follow_the_limit_of_cores(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(psutil, "cpu_count", lambda logical=True: 32 if logical else 16)
    script = 'echo "$OMP_NUM_THREADS,$PYTHON_CPU_COUNT"'
    assert run_script(rig, script, cpu_limit_centicores=150) == "2,2"
    assert run_script(rig, script, COMPOSE, cpu_limit_centicores=150) == ","
    assert list_thread_variables(100, ["OMP_NUM_THREADS=7"], ["python"]) == ["PYTHON_CPU_COUNT=1"]
    assert list_thread_variables(100, [], ["sh", "-c", "torchrun train.py"]) == ["PYTHON_CPU_COUNT=1"]
    assert list_thread_variables(2400, [], ["python"]) == ["PYTHON_CPU_COUNT=24"]
    assert list_thread_variables(3200, [], ["python"]) == []
