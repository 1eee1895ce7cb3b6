"""Somebody who has just come: an odd home, a terminal, Ctrl-C where people press it, wrong input on a live site."""

import json
import os
import pty
import select
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.migrated_databases import copy_into_home
from tests.support.require import require
from tests.support.site import ROOT, Site

DMS = str(ROOT / "dms")
PATIENCE_S = 120.0  # for a first start, too, beside other tests


def typed(arguments: list[str], home: Path, until: str, question: str = "") -> tuple[int, str]:
    """Run `./dms` in a terminal 40 columns wide, press Ctrl-C once `until` is seen; exit code and all output.

    `question` is answered with Enter.
    """
    pid, terminal = pty.fork()
    if pid == 0:
        os.environ.update(DMS_HOME=str(home), TERM="xterm", COLUMNS="40")
        # A run in the background ignores it, and hands that down; a person's terminal does not.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        os.execv(DMS, [DMS, *arguments])
    seen, pressed, end = b"", False, time.monotonic() + PATIENCE_S
    try:
        while time.monotonic() < end:
            if not select.select([terminal], [], [], 0.2)[0]:
                continue
            try:
                chunk = os.read(terminal, 65536)
            except OSError:  # the other side has closed
                break
            if not chunk:
                break
            seen += chunk
            if question and question.encode() in seen:
                os.write(terminal, b"\r")
                question = ""
            if not pressed and until.encode() in seen:
                os.write(terminal, b"\x03")
                pressed, end = True, time.monotonic() + PATIENCE_S
        else:
            os.kill(pid, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    finally:
        os.close(terminal)
    assert pressed, seen.decode(errors="replace")
    return code, seen.decode(errors="replace")


@pytest.fixture(scope="module")
def odd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A site in a home with a blank, a quote and letters beyond ASCII, too deep for a socket's path."""
    require("docker")
    site = Site(tmp_path_factory.mktemp("höme 日本 'q") / ("long-" * 20))
    copy_into_home(site.home)
    try:
        site.first_output = site.up().stdout
        site.cli("onboard", "--cpu", "1", "--ram", "3GiB", "--disk", "2GiB", "--no-gpu")
        yield site
    finally:
        site.cli("down", check=False)


def test_first_start_prints_the_login_and_next_steps(odd: Site) -> None:
    assert "admin name: admin   password: " in odd.first_output
    assert "./dms people login-link" in odd.first_output
    assert "./dms deploy -f examples/hello.yaml" in odd.first_output
    again = odd.cli("up").stdout
    assert again.startswith("already running: http://")
    assert "password" not in again


def test_an_example_runs_twice_and_is_found_by_its_name(odd: Site) -> None:
    for _ in range(2):
        assert odd.json("deploy", "-f", str(ROOT / "examples/hello.yaml"), "--wait")["status"] == "Completed"
    assert odd.cli("logs", "hello").stdout == "hello from hello\n"


@pytest.mark.parametrize(
    ("arguments", "code", "kind"),
    [
        (["show", "nosuch"], 1, "not_found"),
        (["onboard", "--cpu", "0", "--ram", "4", "--disk", "1"], 1, "capacity_not_met"),
        (["get", "nodes", "--token", "wrong"], 1, "not_authenticated"),
        (["up", "--port", "99999"], 2, "usage"),
    ],
)
def test_each_error_is_one_problem_document_with_a_hint(
    odd: Site, arguments: list[str], code: int, kind: str
) -> None:
    done = odd.cli(*arguments, "--json", check=False)
    assert done.returncode == code
    document = json.loads(done.stdout)
    assert document["type"] == f"urn:dms:problem:{kind}"
    assert document["hint"]
    assert document["detail"] in done.stderr
    assert "Traceback" not in done.stderr


def test_ctrl_c_ends_a_site_in_the_foreground_and_home_may_be_an_option(tmp_path: Path) -> None:
    home, person = tmp_path / "fore ground", tmp_path / "person"
    person.mkdir()
    copy_into_home(home)
    up = ["up", "--port", "0", "--home", str(home)]
    code, text = typed(up, person / "unused", "Ctrl-C stops", question="Name of this site")
    assert code == 0
    assert text.rstrip().endswith("stopped")
    assert "password: " in text
    assert list(person.iterdir()) == [], "a home that --home has overruled is not touched"
    done = subprocess.run(
        [DMS, "status", "--home", str(home), "--json"], capture_output=True, text=True, check=True
    )
    assert json.loads(done.stdout)["running"] is False
