"""The pause of a real container for a backup ends, whichever process is killed."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from docker.models.containers import Container

from capabilities.rules.numbers import NUMBERS
from tests.support.engine import client
from tests.support.services import wait_for
from workers.executors.base import ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.hooks import pausing
from workers.executors.docker.hooks.pausing import Pause, paused_since, pauses_end
from workers.images import base

HOLDS = """import pathlib, sys
from workers.executors.docker.engine import Engine
from workers.executors.docker.hooks.pausing import Pause
pause = Pause(Engine(), sys.argv[1], pathlib.Path(sys.argv[2]), "x-1")
print("paused", flush=True)
sys.stdin.read()
"""


@pytest.fixture(scope="module")
def container() -> Iterator[Container]:
    with closing(client()) as engine:
        base.ensure(engine.api, timeout_s=120)
        made = engine.containers.run(base.REFERENCE, ["sleep", "600"], detach=True, network_mode="none")
        yield made
        made.remove(force=True)


def state(container: Container) -> str:
    container.reload()
    return str(container.status)


def test_a_pause_lasts_until_its_input_ends_and_health_checks_learn_of_it(
    container: Container, tmp_path: Path
) -> None:
    began, pause = time.time(), Pause(Engine(), str(container.id), tmp_path, "x-1")
    with pytest.raises(ExecutorError, match="another backup"):
        Pause(Engine(), str(container.id), tmp_path, "x-1")
    pauses_end(Engine(), tmp_path)
    assert (pause.read(), state(container)) == (("stdout", b"paused\n"), "paused")
    assert paused_since(tmp_path, "x-1", time.time()) and not paused_since(tmp_path, "x-2", began)
    pause.close_input()
    assert (pause.read(), pause.wait(), state(container)) == (None, 0, "running")
    assert paused_since(tmp_path, "x-1", began) and not paused_since(tmp_path, "x-1", time.time() + 1)


def test_a_pause_that_nobody_ends_runs_out_and_says_so(
    container: Container, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pausing, "NUMBERS", replace(NUMBERS, backup_pause_s=0.1))
    pause = Pause(Engine(), str(container.id), tmp_path, "x-1")
    pause.read()
    assert (pause.read(), pause.wait(), state(container)) == (None, 1, "running")


@pytest.mark.parametrize("with_guard", [False, True])
def test_a_pause_ends_when_its_process_is_killed(
    container: Container, tmp_path: Path, with_guard: bool
) -> None:
    command = [sys.executable, "-c", HOLDS, str(container.id), str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout and holder.stdout.readline() == b"paused\n"
        for guard in psutil.Process(holder.pid).children() if with_guard else ():
            guard.kill()
        holder.kill()
    if with_guard:
        assert state(container) == "paused"
        pauses_end(Engine(), tmp_path)
    wait_for(lambda: state(container) == "running", what="the end of the pause", timeout_s=60)
    pauses_end(Engine(), tmp_path)
    assert not paused_since(tmp_path, "x-1", time.time() + 1)
