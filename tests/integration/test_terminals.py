"""Commands inside a real container and real sandboxes: bytes, exit codes, windows, signals, and their end."""

import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from deployments.exec.rules import SshCommand
from deployments.worker_interfaces import ExecCommand, Terminal
from tests.integration.docker_rig import Rig
from tests.integration.docker_rig import rig as rig  # noqa: PLC0414 - a fixture
from tests.integration.process_site import process_bench
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.process.terminal import ProcessTerminal, parse_sandbox_environment
from workers.executors.ssh_scripts import build_kill_argv

LIVES = ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done")


@dataclass
class Place:
    """Something that runs, and how to get in and to look at it from outside."""

    open: Callable[[ExecCommand], Terminal]
    processes: Callable[[], str]


SANDBOXES = ["bwrap", pytest.param("unshare", marks=pytest.mark.soak)]
on_all_engines = pytest.mark.parametrize(
    "place", [pytest.param("docker", marks=pytest.mark.engines), *SANDBOXES], indirect=True
)


@pytest.fixture(params=["docker", *SANDBOXES])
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


@on_all_engines
def test_stdout_and_stderr_are_separate_and_the_exit_code_is_returned(place: Place) -> None:
    assert run(place, "sh", "-c", "echo out; echo err >&2; exit 7") == (b"out\n", b"err\n", 7)
    assert run(place, "sh", "-c", "kill -9 $$")[2] == 137
    out, err, code = run(place, "no-such-program")
    assert (out, code) == (b"", 127)
    assert b"no-such-program" in err


@on_all_engines
def test_terminal_has_its_size_from_the_start_and_can_be_resized(place: Place) -> None:
    assert run(place, "stty", "size", tty=True, rows=33, columns=111)[0] == b"33 111\r\n"
    script = 'trap "stty size" WINCH; echo ready; while :; do sleep 0.1; done'
    terminal = place.open(ExecCommand(argv=("sh", "-c", script), tty=True, rows=10, columns=20))
    until(terminal, b"ready")
    terminal.resize(44, 122)
    until(terminal, b"44 122")
    terminal.close()


@on_all_engines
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


@pytest.mark.parametrize("place", ["docker"], indirect=True)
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


def test_exec_grants_no_more_privileges_and_leaks_no_descriptors_or_helpers(place: Place) -> None:
    names = "Uid|Gid|NoNewPrivs|CapBnd|CapPrm|CapEff"
    first = run(place, "grep", "-E", names, "/proc/1/status")[0]
    mine = run(place, "grep", "-E", names, "/proc/self/status")[0]
    assert b"NoNewPrivs:\t1" in mine
    assert mine.splitlines()[-1:] == first.splitlines()[-1:]
    assert [line for line in mine.splitlines() if b"id:" in line] == [
        line for line in first.splitlines() if b"id:" in line
    ]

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


def test_the_workloads_environment_is_found_in_its_command_line() -> None:
    line = ["bwrap", "--", "/usr/bin/env", "-i", "A=b=c", "B=", "/bin/sh", "-c", "INIT", "dms", "/work", "x"]
    assert parse_sandbox_environment(line) == ({"A": "b=c", "B": ""}, "/work")
    assert parse_sandbox_environment(["something", "else"]) == ({}, "/")
