"""The pause of a real container for a backup ends, whichever process is killed."""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from docker import APIClient
from docker.errors import APIError
from docker.models.containers import Container

from capabilities.config.numbers import NUMBERS
from tests.support.engine import connect_to_engine
from tests.support.services import wait_for
from workers.docker.engine import Engine
from workers.docker.hooks import backup_pause
from workers.docker.hooks.backup_pause import BackupPause, release_orphaned_pauses, was_paused_since
from workers.executors.base import ExecutorError
from workers.images import base

FREEZE_ERROR = "OCI runtime pause failed: unable to freeze: unknown"
HOLDS = """import pathlib, sys
from workers.docker.engine import Engine
from workers.docker.hooks.backup_pause import BackupPause
pause = BackupPause(Engine(), sys.argv[1], pathlib.Path(sys.argv[2]), "x-1")
print("paused", flush=True)
sys.stdin.read()
"""


@pytest.fixture(scope="module")
def container() -> Iterator[Container]:
    with closing(connect_to_engine()) as engine:
        base.ensure_base_image(engine.api, timeout_s=120)
        made = engine.containers.run(base.REFERENCE, ["sleep", "600"], detach=True, network_mode="none")
        yield made
        made.remove(force=True)


def state(container: Container) -> str:
    container.reload()
    return str(container.status)


def test_pause_lasts_until_stdin_closes_and_is_visible_to_health_checks(
    container: Container, tmp_path: Path
) -> None:
    began, pause = time.time(), BackupPause(Engine(), str(container.id), tmp_path, "x-1")
    with pytest.raises(ExecutorError, match="another backup"):
        BackupPause(Engine(), str(container.id), tmp_path, "x-1")
    release_orphaned_pauses(Engine(), tmp_path)
    assert (pause.read(), state(container)) == (("stdout", b"paused\n"), "paused")
    assert was_paused_since(tmp_path, "x-1", time.time()) and not was_paused_since(tmp_path, "x-2", began)
    pause.close_input()
    assert (pause.read(), pause.wait(), state(container)) == (None, 0, "running")
    assert was_paused_since(tmp_path, "x-1", began) and not was_paused_since(tmp_path, "x-1", time.time() + 1)


def test_unreleased_pause_times_out_with_an_error(
    container: Container, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_pause, "NUMBERS", replace(NUMBERS, backup_pause_s=0.1))
    pause = BackupPause(Engine(), str(container.id), tmp_path, "x-1")
    pause.read()
    assert (pause.read(), pause.wait(), state(container)) == (None, 1, "running")


def test_created_but_unstarted_exec_does_not_prevent_a_pause(
    container: Container, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_pause, "START_MAX_S", 0.1)
    container.client.api.exec_create(container.id, ["true"])
    with closing(BackupPause(Engine(), str(container.id), tmp_path, "x-1")):
        assert state(container) == "paused"
    container.restart(timeout=0)  # the engine then forgets the command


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
        release_orphaned_pauses(Engine(), tmp_path)
    wait_for(lambda: state(container) == "running", what="the end of the pause", timeout_s=60)
    release_orphaned_pauses(Engine(), tmp_path)
    assert not was_paused_since(tmp_path, "x-1", time.time() + 1)


def test_pause_is_refused_while_a_command_is_still_starting(
    container: Container, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_pause, "START_MAX_S", 0.1)
    container.client.api.exec_create(container.id, ["true"])
    # Docker reports this state for some milliseconds of each start. Here it lasts.
    inspect = APIClient.exec_inspect
    monkeypatch.setattr(APIClient, "exec_inspect", lambda api, key: inspect(api, key) | {"Running": True})
    with pytest.raises(ExecutorError, match="still starting"):
        BackupPause(Engine(), str(container.id), tmp_path, "x-1")
    assert state(container) == "running"
    assert not was_paused_since(tmp_path, "x-1", time.time() + 1)
    container.restart(timeout=0)


@pytest.fixture
def pause_errors(monkeypatch):
    """The errors with which the engine answers the next pauses. A real freeze fails only by chance."""
    errors, pause = [], APIClient.pause

    def fail_or_pause(api, container):
        if errors:
            raise APIError("500 Server Error", explanation=errors.pop())
        pause(api, container)

    monkeypatch.setattr(APIClient, "pause", fail_or_pause)
    monkeypatch.setattr(backup_pause, "FREEZE_RETRY_S", 0)
    return errors


def test_failed_freeze_is_retried(container, tmp_path, pause_errors):
    pause_errors += [FREEZE_ERROR] * 2
    with closing(BackupPause(Engine(), container.id, tmp_path, "x-1")):
        assert state(container) == "paused"
    assert state(container) == "running"


@pytest.mark.parametrize("errors", [[FREEZE_ERROR] * 100, ["cgroups are not supported"]])
def test_pause_fails_if_retries_cannot_help(container, tmp_path, pause_errors, errors):
    pause_errors += errors
    with pytest.raises(ExecutorError, match=errors[0]):
        BackupPause(Engine(), container.id, tmp_path, "x-1")
    assert state(container) == "running"
    assert not was_paused_since(tmp_path, "x-1", time.time() + 1)
