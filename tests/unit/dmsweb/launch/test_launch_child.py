"""One supervised process: keys by pipe, back-off, group, log."""

import os
import sys
from pathlib import Path

import pytest

from capabilities.config.numbers import NUMBERS
from dmsweb.launch.processes.child import ProcessRecipe, SupervisedProcess
from tests.support.services import wait_for

pytestmark = pytest.mark.ci


def child(tmp_path: Path, code: str, *, keys: bool = False) -> SupervisedProcess:
    return SupervisedProcess(
        ProcessRecipe(
            "test", [sys.executable, "-c", code], {"MARK": "here"}, tmp_path / "log", wants_keys=keys
        )
    )


def died(process: SupervisedProcess, now: float) -> bool:
    wait_for(lambda: process.poll(now), what="the death of the child")
    return process.state == "restarting"


def ended(pid: int) -> bool:
    """Say whether a process has ended, whether or not anybody has taken note of it yet."""
    try:
        return " Z " in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


def test_keys_are_passed_to_the_child_only_through_the_pipe(tmp_path: Path) -> None:
    code = (
        "import os;fd=int(os.environ['DMS_KEYS_FD']);print(os.read(fd,9999).decode(), os.read(fd,1));"
        "print('secret' in str(os.environ), os.environ['MARK'])"
    )
    process = child(tmp_path, code, keys=True)
    process.start(0, {"dms": "secret"})
    assert died(process, 1)
    assert (tmp_path / "log").read_text() == '{"dms": "secret"} b\'\'\nFalse here\n'


def test_a_process_without_keys_gets_no_pipe(tmp_path: Path) -> None:
    process = child(tmp_path, "import os;print(os.environ.get('DMS_KEYS_FD'), os.listdir('/proc/self/fd'))")
    process.start(0, {"dms": "secret"})
    assert died(process, 1)
    assert (tmp_path / "log").read_text() == "None ['0', '1', '2', '3']\n"


def test_back_off_doubles_to_its_limit_and_health_resets_it(tmp_path: Path) -> None:
    process = child(tmp_path, "raise SystemExit(3)")
    waits = []
    now = 0.0
    for _ in range(8):
        process.start(now, {})
        assert died(process, now + 1)
        waits.append(process.next_start_at - (now + 1))
        assert not process.is_restart_due(process.next_start_at - 0.01)
        assert process.is_restart_due(process.next_start_at)
        now = process.next_start_at
    assert waits == [0.5, 1, 2, 4, 8, 16, 30, 30]
    process.start(now, {})
    assert died(process, now + NUMBERS.restart_healthy_s)
    assert process.next_start_at == now + NUMBERS.restart_healthy_s + 0.5
    assert (process.restarts, process.last_exit, process.pid) == (9, 3, None)


def test_leftover_processes_in_the_group_of_a_dead_child_are_killed(tmp_path: Path) -> None:
    note = tmp_path / "pid"
    code = f"import subprocess;p=subprocess.Popen(['sleep','60']);open({str(note)!r},'w').write(str(p.pid))"
    process = child(tmp_path, code)
    process.start(0, {})
    assert died(process, 1)
    left = int(note.read_text())
    wait_for(lambda: ended(left), what="the end of what was left")


def test_stop_sends_sigterm_then_sigkill(tmp_path: Path) -> None:
    code = "import signal,time;signal.signal(15,signal.SIG_IGN);print('up',flush=True);time.sleep(60)"
    process = child(tmp_path, code)
    process.start(0, {})
    wait_for(lambda: (tmp_path / "log").read_text(), what="the child's word")
    process.terminate()
    assert not process.reap_if_exited()
    process.kill()
    wait_for(process.reap_if_exited, what="the end of the child")
    assert process.state == "stopped"
    assert process.document()["pid"] is None


@pytest.mark.parametrize("name", ["start_ticks", "pid", "state", "restarts", "last_exit"])
def test_process_table_entry_has_name_pid_and_start_time(tmp_path: Path, name: str) -> None:
    process = child(tmp_path, "import time;time.sleep(60)")
    process.start(0, {})
    try:
        assert name in process.document()
        assert process.document()["start_ticks"] > 0
        assert os.getpgid(process.document()["pid"]) == process.pid
    finally:
        process.kill()
        wait_for(process.reap_if_exited)
