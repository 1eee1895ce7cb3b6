"""`./dms exec` on a running site, in a real container and a real sandbox: terminal, pipes, codes, audit."""

import hashlib
import json
import os
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin

from tests.support.engine import connect_to_engine
from tests.support.envelopes import make_rest_client
from tests.support.live.exec_command import (
    EXEC,
    is_process_running,
    list_audit_entries,
    run_exec,
    run_exec_with_pipes,
    start_exec_on_terminal,
)
from tests.support.live.operations import (
    deploy,
    make_ensemble,
    wait_for_status,
)
from tests.support.services import wait_for
from tests.support.site import ROOT, Site

LIVES = "trap 'exit 0' TERM; while :; do sleep 0.2; done"
BLOB_BYTES = 3 << 20
COMPLETE = """\
eval "$(./dms completion bash)"
COMP_WORDS=("$@"); COMP_CWORD=$(( $# - 1 ))
_dms_completion ./dms
printf '%s\\n' "${COMPREPLY[@]}"
"""


@pytest.fixture(scope="module")
def places(site: Site) -> dict[str, str]:
    """One deployment in a container, one in a sandbox."""
    connect_to_engine().close()
    made = {
        name: deploy(site, make_ensemble(LIVES, executor=name), Name=f"in-{name}")
        for name in ("docker", "process")
    }
    for deployment in made.values():
        wait_for_status(site, deployment, "Running")
    return made


@pytest.fixture(params=["docker", "process"])
def name(request: pytest.FixtureRequest, places: dict[str, str]) -> str:
    return f"in-{request.param}"


def ticket(site: Site, deployment: str, *command: str, **more: Any) -> httpx.Response:
    payload = {"EnsembleID": deployment, "Command": list(command)} | more
    with make_rest_client(site, site.token) as http:
        return http.post(EXEC, json=payload)


def opened(site: Site, path: str) -> ClientConnection:
    return connect(
        f"{site.url.replace('http', 'ws', 1)}{path}",
        origin=Origin(site.url),
        additional_headers={"Authorization": f"Bearer {site.token}"},
        proxy=None,
        max_size=None,
        max_queue=2,
        close_timeout=1,
        compression=None,
    )


def test_exec_pipes_binary_data_and_returns_the_exit_code(site: Site, name: str) -> None:
    blob = os.urandom(BLOB_BYTES)
    done = run_exec_with_pipes(site, name, "--", "sh", "-c", "cat; echo err >&2; exit 7", data=blob)
    assert (done.returncode, done.stderr) == (7, b"err\n")
    assert hashlib.sha256(done.stdout).digest() == hashlib.sha256(blob).digest()
    text = run_exec(site, name, "one", "-i", "--", "cat", stdin="grüße 漢字\n")
    assert (text.returncode, text.stdout) == (0, "grüße 漢字\n")
    assert run_exec(site, name, "--", "no-such-program").returncode == 127
    assert run_exec(site, name, stdin="echo in $((40+2)); exit 4\n").stdout == "in 42\n"


def test_exec_gives_a_real_terminal_with_its_size_and_exit_code(site: Site, places: dict[str, str]) -> None:
    name, deployment = "in-docker", places["docker"]
    with closing(start_exec_on_terminal(site, name, rows=31, columns=97)) as shell:
        shell.type("stty size; echo rea''dy $TERM\n")
        assert "31 97" in shell.until("ready xterm")
        assert shell.raw()
        shell.type("printf '%s|\\n' 'ä漢字👩‍🚀e\u0301' e''nd\n")
        shell.until("ä漢字👩‍🚀e\u0301|")
        shell.until("end|")
        shell.resize(44, 133)
        shell.type("until stty size | grep '44 133'; do sleep 0.1; done; echo resi''zed\n")
        shell.until("resized")
        shell.type("sleep 7000\n")
        wait_for(lambda: is_process_running(name, deployment, "sleep 7000"), what="the sleep")
        shell.type("\x03")
        shell.until("^C")
        shell.type("echo still $((40+2)) he''re\n")
        shell.until("still 42 here")
        shell.type("exit 9\n")
        assert shell.ended() == 9
        assert not shell.raw()


def test_closing_the_socket_ends_the_command(site: Site, name: str, places: dict[str, str]) -> None:
    deployment = places[name.removeprefix("in-")]
    path = ticket(site, deployment, "sh", "-c", "trap '' HUP; sleep 7001; :", TTY=True).json()["Path"]
    with opened(site, path) as socket:
        assert "started" in json.loads(socket.recv())
        wait_for(lambda: is_process_running(name, deployment, "sleep 7001"), what="the sleep")
    wait_for(lambda: not is_process_running(name, deployment, "sleep 7001"), what="the end of the sleep")
    wait_for(
        lambda: any("closed" in entry["reason"] for entry in list_audit_entries(site, "allowed")),
        what="the audit entry",
    )


def test_exec_is_recorded_in_the_audit_log_and_timeline(site: Site, places: dict[str, str]) -> None:
    run_exec(site, "in-process", "--", "sh", "-c", "echo noted; exit 6")
    # The end of an earlier test's session may be recorded in between.
    ended, asked = (
        entry for entry in list_audit_entries(site, "allowed") if "echo noted" in str(entry["request"])
    )
    assert asked["request"]["Command"] == ["sh", "-c", "echo noted; exit 6"]
    assert asked["source"] == "cli"
    assert ended["request"]["ExitCode"] == 6
    assert ended["request"]["BytesOut"] == len("noted\n")
    assert "exit code 6 after" in ended["reason"]
    events = site.json("show", "in-process")["events"]
    assert any(event["text"] == "exec by admin in one: sh" for event in events)


def list_completions(home: Path, *words: str) -> list[str]:
    """Return what bash offers for the last of the words. AssertionError if it writes anything else."""
    environment = {**os.environ, "DMS_HOME": str(home)}
    done = subprocess.run(
        ["bash", "-c", COMPLETE, "bash", "./dms", *words],
        cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


def test_bash_completes_commands_options_and_names(
    site: Site, places: dict[str, str], tmp_path: Path
) -> None:
    assert list_completions(site.home, "rollb") == ["rollback"]
    assert list_completions(site.home, "deploy", "--wa") == ["--wait"]
    assert list_completions(site.home, "exec", "in-d") == ["in-docker"]
    assert list_completions(tmp_path, "exec", "in-d") == []


def test_stats_shows_the_measured_usage(site: Site, places: dict[str, str]) -> None:
    def find_measured() -> dict[str, Any] | None:
        (row,) = site.json("stats", places["docker"])["Allocations"]
        return row if row["cpu_percent"] is not None else None

    row = wait_for(find_measured, timeout_s=30, what="two samples")
    # 0.05 of a core was granted: less on a busy machine, more by no more than a period of the limit.
    assert 0 < row["cpu_percent"] < 15
    assert row["ram_limit_bytes"] == 64 << 20
    assert "here.one" in site.cli("stats").stdout
