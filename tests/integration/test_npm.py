"""The browser libraries are installed for a user without a home, too, such as that of the systemd service."""

from pathlib import Path

import pytest

from dmsweb.launch.assets import fetch_libraries
from tests.support.require import ROOT

LIBRARY = "node_modules/idiomorph"


def test_a_user_without_a_home_gets_the_libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Below a file no folder can be made, not by root either.
    monkeypatch.setenv("HOME", "/dev/null/dms")
    monkeypatch.delenv("npm_config_cache", raising=False)
    target = tmp_path / "site"
    target.mkdir()
    fetch_libraries(ROOT / "package-lock.json", target, ["idiomorph/package.json"])
    assert (target / LIBRARY / "package.json").is_file()
