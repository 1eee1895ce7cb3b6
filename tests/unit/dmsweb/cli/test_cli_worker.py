"""`./dms worker` in front: which homes it refuses, and what it says when the worker ends."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.cli.common.session import Session
from dmsweb.cli.launch.worker import _run_in_foreground
from dmsweb.cli.main import run
from dmsweb.home import Home
from dmsweb.launch import control, site_addresses
from dmsweb.launch.control import StartingSupervisor


@pytest.mark.parametrize(("code", "said"), [(0, ""), (3, "the worker ended with exit code 3")])
def test_worker_exit_prints_no_json_document(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], code: int, said: str
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    with subprocess.Popen([sys.executable, "-c", f"raise SystemExit({code})"]) as process:
        left = _run_in_foreground(
            Session(json=True, home=Home(tmp_path)), StartingSupervisor(process, 0, tmp_path), {}
        )
    out, err = capsys.readouterr()
    assert (left, out) == (min(code, 1), "")
    assert said in err


@pytest.mark.parametrize(("past", "refused"), [("site", True), ("joined", False), ("left", False)])
def test_worker_refuses_to_join_from_the_home_of_a_stopped_postgresql_site(
    tmp_path, monkeypatch, capsys, past, refused
):
    (home := Home(tmp_path)).create()
    monkeypatch.setenv("DMS_HOME", str(tmp_path))
    home.path("run", "last.json").write_text('{"port": 8765}')
    if past == "joined":
        site_addresses.save_addresses(home, site_addresses.SharedAddresses("postgresql://127.0.0.1/dms", ""))
    elif past == "left":
        control.forget_port(home)
    assert run(["worker", "--join", "no-link", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["type"].endswith(
        "home_in_use" if refused else "bad_invitation"
    )
