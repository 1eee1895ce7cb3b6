"""Fixtures that the test modules of this folder share."""

import json
from pathlib import Path
from typing import Any

import pytest

from dmsweb.cli.common.session import Session
from tests.support.deployments import factories
from tests.support.web.terminal import Terminal


@pytest.fixture
def dms(people: Any, monkeypatch: pytest.MonkeyPatch, capsys: Any, tmp_path: Path) -> Terminal:
    terminal = Terminal(people, capsys)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DMS_HOME", str(tmp_path))
    monkeypatch.setattr(Session, "call", terminal.call)
    monkeypatch.setattr(Session, "get", terminal.get)
    tree = factories.make_ensemble({"one": factories.make_allocation("service")}, metadata={"name": "mine"})
    Path("ensemble.json").write_text(json.dumps(tree))
    return terminal
