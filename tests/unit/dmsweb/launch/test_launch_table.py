"""The lock is the truth; files that lie or are damaged do no harm."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.listen import LOOPBACK, open_listener
from dmsweb.launch.processes import table
from tests.support.services import wait_for

# Freeing the memory makes its death take long enough, as a busy machine does.
SLOW_TO_DIE = """import ctypes, sys, threading
memory = b"x" * (128 << 20)
threading.Thread(target=threading.Event().wait).start()
print(flush=True)
if sys.stdin.readline():
    ctypes.CDLL(None).pthread_exit(None)
"""


@pytest.fixture
def home(tmp_path: Path) -> Home:
    home = Home(tmp_path / "home")
    home.create()
    return home


def test_only_one_supervisor_can_hold_the_lock(home: Home) -> None:
    lock = table.take_lock(home)
    assert lock is not None
    assert table.find_supervisor_pid(home) == os.getpid()
    assert table.take_lock(home) is None
    lock.close()
    assert table.find_supervisor_pid(home) is None


def test_a_stale_pid_file_does_not_mean_running(home: Home) -> None:
    home.path("run", "supervisor.lock").write_text(f"{os.getpid()}\n")
    table.write_json(
        home.path("run", "site.json"), {"url": "http://127.0.0.1:1", "pid": os.getpid(), "ready": True}
    )
    assert table.find_supervisor_pid(home) is None
    status = control.read_site_status(home)
    assert (status["ready"], status["running"], status["url"], status["processes"]) == (
        False,
        False,
        None,
        [],
    )
    assert control.stop(home) is False


def test_damaged_files_read_as_empty(home: Home) -> None:
    path = home.path("run", "processes.json")
    path.write_text('{"processes": [')
    assert table.read_json(path) == {}
    path.write_text("[]")
    assert table.read_json(path) == {}
    assert table.kill_leftover_processes(home) == []


def test_leftover_processes_are_killed_but_reused_pids_are_spared(home: Home) -> None:
    left = subprocess.Popen(["sleep", "60"], process_group=0)
    stranger = subprocess.Popen(["sleep", "60"], process_group=0)
    try:
        entries = [
            {"pid": left.pid, "start_ticks": table.read_start_ticks(left.pid)},
            {"pid": stranger.pid, "start_ticks": 1},
            {"pid": None, "start_ticks": None},
        ]
        table.write_json(home.path("run", "processes.json"), {"processes": entries})
        assert table.kill_leftover_processes(home) == [left.pid]
        assert left.wait(10) == -9
        assert stranger.poll() is None
    finally:
        stranger.kill()
        stranger.wait()
        left.kill()


@pytest.mark.parametrize("main_thread_has_ended", [False, True])
def test_port_of_a_leftover_process_is_free_for_the_next_start(
    home: Home, main_thread_has_ended: bool
) -> None:
    with open_listener(LOOPBACK, 0) as listener:
        port = listener.getsockname()[1]
        web = subprocess.Popen(
            [sys.executable, "-I", "-c", SLOW_TO_DIE],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[listener.fileno()],
            process_group=0,
        )
    with web:
        try:
            assert web.stdin and web.stdout and web.stdout.readline()
            entry = {"pid": web.pid, "start_ticks": table.read_start_ticks(web.pid)}
            table.write_json(home.path("run", "processes.json"), {"processes": [entry]})
            if main_thread_has_ended:
                os.write(web.stdin.fileno(), b"\n")
                wait_for(lambda: table.read_start_ticks(web.pid) is None, what="the end of the main thread")
            killed = table.kill_leftover_processes(home)
            open_listener(LOOPBACK, port).close()
            assert killed == [web.pid]
        finally:
            web.kill()


def test_status_of_a_missing_home_is_not_running_and_creates_nothing(tmp_path: Path) -> None:
    status = control.read_site_status(Home(tmp_path / "nothing"))
    assert not status["running"]
    assert not (tmp_path / "nothing").exists()


def test_pss_is_positive_for_a_live_process_and_zero_for_a_dead_one() -> None:
    assert table.read_pss_bytes(os.getpid()) > 1 << 20
    assert table.read_pss_bytes(2**22 + 1) == 0
