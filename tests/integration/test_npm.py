"""The browser libraries are installed for a user without a home, too: a service's, as docs/install.md makes it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from dmsweb.launch.assets import npm_ci
from tests.support.require import ROOT

LIBRARY = "node_modules/idiomorph"


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """Give a lock of the smallest library that pages use."""
    folder = tmp_path / "source"
    folder.mkdir()
    locked = json.loads((ROOT / "package-lock.json").read_text())
    wanted = {"idiomorph": locked["packages"][""]["dependencies"]["idiomorph"]}
    root = {"name": "one", "dependencies": wanted}
    packages = {"": root, LIBRARY: locked["packages"][LIBRARY]}
    (folder / "package.json").write_text(json.dumps(root))
    document = {"name": "one", "lockfileVersion": locked["lockfileVersion"], "packages": packages}
    (folder / "package-lock.json").write_text(json.dumps(document))
    return folder


def test_a_user_without_a_home_gets_the_libraries(
    source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Below a file no folder can be made, not by root either.
    monkeypatch.setenv("HOME", "/dev/null/dms")
    monkeypatch.delenv("npm_config_cache", raising=False)
    target = tmp_path / "site"
    target.mkdir()
    npm_ci(ROOT, target, source)
    assert (target / LIBRARY / "package.json").is_file()
