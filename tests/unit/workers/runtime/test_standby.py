"""A worker that has the node's lock does the node's work, or ends so that another one can."""

import signal
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from workers.runtime import bootsteps, lifecycle


def test_a_worker_whose_take_over_fails_stops(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    signals = []
    monkeypatch.setattr(bootsteps.os, "kill", lambda _, number: signals.append(number))
    monkeypatch.setattr(
        lifecycle, "release_abandoned_part_claims", MagicMock(side_effect=OSError("no space left on device"))
    )
    worker = MagicMock()
    bootsteps.NodeWorker(worker)._take_over_when_free(
        worker, SimpleNamespace(pk=1, name="attic"), tmp_path / "node.lock"
    )
    assert signals == [signal.SIGTERM]
