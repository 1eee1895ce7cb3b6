"""`./dms worker` in front: what it says when the worker ends."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.cli.common.session import Session
from dmsweb.cli.launch.worker import _stay
from dmsweb.home import Home
from dmsweb.launch.control import Start


@pytest.mark.parametrize(("code", "said"), [(0, ""), (3, "the worker ended with exit code 3")])
def test_a_worker_that_ends_adds_no_document(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], code: int, said: str
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    with subprocess.Popen([sys.executable, "-c", f"raise SystemExit({code})"]) as process:
        left = _stay(Session(json=True, home=Home(tmp_path)), Start(process, 0, tmp_path), {})
    out, err = capsys.readouterr()
    assert (left, out) == (min(code, 1), "")
    assert said in err
