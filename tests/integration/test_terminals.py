"""Commands inside a real container and real sandboxes: bytes, exit codes, windows, signals, and their end."""

import hashlib
import os
import threading
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from deployments.access.exec.rules import SshCommand
from deployments.access.worker_interfaces import ExecCommand, Terminal
from tests.integration.docker_rig import Rig
from tests.integration.docker_rig import rig as rig  # noqa: PLC0414 - a fixture
from tests.integration.process_site import process_bench
from tests.support import programs
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from workers.executors.base import ExecutorError
from workers.executors.process.terminal import ProcessTerminal, parse_sandbox_environment
from workers.executors.ssh_scripts import build_kill_argv

LIVES = ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done")
BLOB_BYTES = 4 << 20


@dataclass
class Place:
    """Something that runs, and how to get in and to look at it from outside."""

    open: Callable[[ExecCommand], Terminal]
    processes: Callable[[], str]


@pytest.fixture(
    params=[
        pytest.param("docker", marks=pytest.mark.engines),
        "bwrap",
        pytest.param("unshare", marks=pytest.mark.soak),
    ]
)
def place(request: pytest.FixtureRequest) -> Iterator[Place]:
    if request.param == "docker":
        rig: Rig = request.getfixturevalue("rig")
        name = rig.start(*LIVES)
        client = request.getfixturevalue("docker_client")

        def listing() -> str:
            (found,) = client.api.containers(filters={"label": [f"dms.execution={name}"]})
            return str(client.api.top(found["Id"])["Processes"])

        yield Place(lambda command: rig.docker.open_terminal(name, command), listing)
        return
    require("cgroup")
    require("bwrap" if request.param == "bwrap" else "userns")
    with process_bench(request.param) as bench:
        name = bench.start(*LIVES, params={"environment": ["ANSWER=a=42"]}).execution_id

        def lines() -> str:
            texts = []
            for pid in bench.pids(name):
                try:
                    texts.append(Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " "))
                except OSError:
                    continue
            return "\n".join(texts)

        yield Place(lambda command: bench.executor.open_terminal(name, command), lines)


def finish(terminal: Terminal) -> tuple[bytes, bytes, int]:
    """Return both outputs and the exit code of a command that ends by itself."""
    out = {"stdout": b"", "stderr": b""}
    try:
        while (piece := terminal.read()) is not None:
            out[piece[0]] += piece[1]
        return out["stdout"], out["stderr"], terminal.wait()
    finally:
        terminal.close()


def run(place: Place, *argv: str, **how: object) -> tuple[bytes, bytes, int]:
    return finish(place.open(ExecCommand(argv=argv, **how)))  # type: ignore[arg-type]


def until(terminal: Terminal, text: bytes) -> bytes:
    """Read until `text` has come."""
    held = b""
    while text not in held:
        piece = terminal.read()
        assert piece is not None, held
        held += piece[1]
    return held


def test_stdout_and_stderr_are_separate_and_the_exit_code_is_returned(place: Place) -> None:
    assert run(place, "sh", "-c", "echo out; echo err >&2; exit 7") == (b"out\n", b"err\n", 7)
    assert run(place, "sh", "-c", "kill -9 $$")[2] == 137
    out, err, code = run(place, "no-such-program")
    assert (out, code) == (b"", 127)
    assert b"no-such-program" in err


def test_megabytes_pass_both_ways_unchanged(place: Place) -> None:
    blob = os.urandom(BLOB_BYTES)
    terminal = place.open(ExecCommand(argv=("cat",)))

    def feed() -> None:
        terminal.write(blob)
        terminal.close_input()

    feeder = threading.Thread(target=feed)
    feeder.start()
    out, _, code = finish(terminal)
    feeder.join()
    assert (len(out), hashlib.sha256(out).digest(), code) == (BLOB_BYTES, hashlib.sha256(blob).digest(), 0)


def test_terminal_has_its_size_from_the_start_and_can_be_resized(place: Place) -> None:
    assert run(place, "stty", "size", tty=True, rows=33, columns=111)[0] == b"33 111\r\n"
    script = 'trap "stty size" WINCH; echo ready; while :; do sleep 0.1; done'
    terminal = place.open(ExecCommand(argv=("sh", "-c", script), tty=True, rows=10, columns=20))
    until(terminal, b"ready")
    terminal.resize(44, 122)
    until(terminal, b"44 122")
    terminal.close()


@pytest.mark.parametrize("tty", [False])
def test_closing_kills_all_processes_of_the_session(place: Place, tty: bool) -> None:
    script = "trap '' HUP; sleep 1001 & echo here; sleep 1002"
    terminal = place.open(ExecCommand(argv=("sh", "-c", script), tty=tty))
    until(terminal, b"here")
    wait_for(lambda: "sleep 1002" in place.processes(), what="the sleep")
    reader = threading.Thread(target=terminal.read)
    reader.start()
    terminal.close()
    reader.join(10)
    assert not reader.is_alive()
    wait_for(lambda: "sleep 100" not in place.processes(), what="the end of what was started")
    terminal.close()


@pytest.mark.parametrize("tty", [True])
def test_closing_ssh_only_sends_sighup_and_survivors_are_killed_by_their_marker(
    place: Place, tty: bool
) -> None:
    def start(line: str, marker: str) -> Terminal:
        return place.open(
            ExecCommand(argv=SshCommand(f"n=100; {line}", variables={marker: "1"}).argv, tty=tty)
        )

    def sleeping() -> set[int]:
        processes = place.processes()
        return {number for number in range(1, 5) if f"sleep 100{number}" in processes}

    terminals = [
        start("(trap '' HUP; env -i sleep ${n}1 & sleep ${n}2) & sleep ${n}3", "DMS_SSH_a"),
        start("trap '' HUP; exec sleep ${n}4 >/dev/null 2>&1 </dev/null", "DMS_SSH_b"),
    ]
    wait_for(lambda: sleeping() == {1, 2, 3, 4}, what="all jobs")
    for terminal in terminals:
        reader = threading.Thread(target=terminal.read)
        reader.start()
        terminal.close()
        reader.join(10)
        assert not reader.is_alive()
    wait_for(lambda: 3 not in sleeping(), what="the end of the foreground job")
    assert sleeping() == {1, 2, 4}
    assert run(place, *build_kill_argv("DMS_SSH_a")) == (b"", b"", 0)
    assert sleeping() == {4}


@pytest.mark.parametrize("tty", [False])
def test_ssh_session_of_a_dead_web_process_is_hung_up_from_inside_the_container(rig: Rig, tty: bool) -> None:
    name = rig.start(*LIVES)
    line = "n=100; (trap '' HUP; sleep ${n}1) & sleep ${n}2; true"
    terminal = rig.docker.open_terminal(name, ExecCommand(argv=SshCommand(line).argv, tty=tty))

    def list_processes() -> bytes:
        return finish(rig.docker.open_terminal(name, ExecCommand(argv=("ps",))))[0]

    wait_for(lambda: list_processes().count(b"sleep 100") == 2, what="both jobs")
    rig.docker.kill_terminal(name, terminal.handle)
    wait_for(lambda: b"sleep 1002" not in list_processes(), what="the end of the foreground job")
    assert b"sleep 1001" in list_processes()
    terminal.close()


@pytest.fixture(scope="module", params=rotate(["bash", "dash", "busybox"], 1, others=pytest.mark.soak))
def profile_image(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An image with one shell, its own PATH and HOME, and an /etc/profile that overwrites PATH as Debian's does."""
    require("docker")
    require("busybox")
    folder = tmp_path_factory.mktemp("image")
    (folder / "profile").write_text("PATH=/first/bin:/usr/local/bin:/bin\n")
    (folder / ".profile").write_text("PATH=~/bin:$PATH\n")
    dockerfile = (
        f"COPY profile .profile /etc/\nRUN ln -sf /usr/bin/{request.param} /bin/sh\n"
        "ENV PATH=/venv/bin:/usr/bin:/bin HOME=/etc\n"
    )
    with programs.build_image(
        f"dms-test/profile-{uuid.uuid4().hex}:1", folder, dockerfile, request.param
    ) as tag:
        yield tag


def test_ssh_login_shell_keeps_path_and_home_of_the_image(profile_image: str, rig: Rig) -> None:
    name = rig.start(*LIVES, params={"image": profile_image})
    path = "/etc/bin:/first/bin:/venv/bin:/usr/bin:/bin:/usr/local/bin"
    for tty, user in ((True, "nobody"), (False, "4242")):
        terminal = rig.docker.open_terminal(name, ExecCommand(argv=SshCommand().argv, tty=tty, user=user))
        terminal.write(b'echo "<$USER $LANG $PWD $PATH$ENV>"; exit 3\n')
        out, err, code = finish(terminal)
        assert f"<{user} C.UTF-8 /etc {path}>" in out.decode()
        assert (err, code) == (b"", 3)


def test_exec_grants_no_more_privileges_than_the_workload_has(place: Place) -> None:
    """Same identity, same bounds, no new privileges."""
    names = "Uid|Gid|NoNewPrivs|CapBnd|CapPrm|CapEff"
    first = run(place, "grep", "-E", names, "/proc/1/status")[0]
    mine = run(place, "grep", "-E", names, "/proc/self/status")[0]
    assert b"NoNewPrivs:\t1" in mine
    assert mine.splitlines()[-1:] == first.splitlines()[-1:]
    assert [line for line in mine.splitlines() if b"id:" in line] == [
        line for line in first.splitlines() if b"id:" in line
    ]


def test_exec_leaks_no_file_descriptors_or_helper_processes(place: Place) -> None:
    """No descriptor but the three, no process that helped to get in."""
    out = run(place, "sh", "-c", 'for fd in /proc/$$/fd/*; do [ -h "$fd" ] && echo "${fd##*/}"; done')[0]
    assert set(out.split()) <= {b"0", b"1", b"2", b"10", b"255"}  # the last two are a shell's own
    assert b"python" not in run(place, "sh", "-c", "cat /proc/[0-9]*/comm")[0]


def test_sandbox_exec_helper_cannot_be_inspected_from_inside() -> None:
    """The kernel gives the files of a process that is not dumpable to root, whatever its user."""
    require("root")
    require("cgroup")
    require("userns")
    with process_bench("unshare") as bench:
        name = bench.start(*LIVES).execution_id
        terminal = bench.executor.open_terminal(name, ExecCommand(argv=("sleep", "100"), tty=True))
        assert isinstance(terminal, ProcessTerminal)
        helper = Path(f"/proc/{terminal._process.pid}")
        assert helper.joinpath("status").read_text().split("Uid:")[1].split()[1] != "0"
        assert helper.joinpath("environ").stat().st_uid == 0
        terminal.close()
        assert not helper.exists()


def test_exec_into_a_container_that_is_not_running_is_refused(rig: Rig) -> None:
    with pytest.raises(ExecutorError, match="does not run"):
        rig.docker.open_terminal("nothing", ExecCommand())


def test_sandbox_exec_refuses_another_user() -> None:
    require("cgroup")
    require("userns")
    with process_bench("unshare") as bench:
        name = bench.start(*LIVES).execution_id
        with pytest.raises(ExecutorError, match="runs as nobody"):
            bench.executor.open_terminal(name, ExecCommand(argv=("true",), user="root"))
        (out, _, code) = finish(bench.executor.open_terminal(name, ExecCommand(argv=("pwd",), user="nobody")))
        assert (out, code) == (b"/work\n", 0)


def test_the_workloads_environment_is_found_in_its_command_line() -> None:
    line = ["bwrap", "--", "/usr/bin/env", "-i", "A=b=c", "B=", "/bin/sh", "-c", "INIT", "dms", "/work", "x"]
    assert parse_sandbox_environment(line) == ({"A": "b=c", "B": ""}, "/work")
    assert parse_sandbox_environment(["something", "else"]) == ({}, "/")
