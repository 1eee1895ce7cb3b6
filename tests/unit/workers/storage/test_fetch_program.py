"""A download from a hub leaves its files in the folder, and all that was there before."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.hub import COMMITS, MODELS, TOKEN, hub
from workers.storage.fetch.program import from_hub

pytestmark = pytest.mark.slow

OWN = {
    ".cache/huggingface/token": b"mine",
    ".cache/huggingface/hub/model": b"1",
    ".cache/huggingface/.gitignore": b"x",
}


@pytest.mark.parametrize("before", [{}, OWN], ids=["empty", "home"])
def test_it_removes_only_its_own_notes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: dict[str, bytes]
) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
    for name, data in before.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data)
    with hub("127.0.0.1") as server:
        from_hub("hf://lab/tiny@v1", tmp_path, TOKEN, server.url, [])
    found = {
        str(file.relative_to(tmp_path)): file.read_bytes() for file in tmp_path.rglob("*") if file.is_file()
    }
    assert found == before | MODELS[COMMITS["v1"]]
    assert (tmp_path / ".cache").exists() == bool(before)
