"""A site that is not root copies the files of all users through its container engine."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from deployments.rules.states import TransferState
from tests.support.engine import client
from tests.support.trees import described, filled
from tests.unit.deployments.storage.transfer.test_copying import Place
from tests.unit.deployments.storage.transfer.test_copying import place as place  # noqa: PLC0414 - a fixture


def test_unprivileged_site_copies_volumes_through_containers_and_keeps_owners(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    client().close()
    monkeypatch.setattr("workers.storage.transfer.launcher.os", SimpleNamespace(geteuid=lambda: 1000))
    monkeypatch.delattr("workers.storage.transfer.launcher.FileProcess")
    for name in ("data", "backup"):
        place.volume(name, f"of {name}")
        filled(place.folder(name))
    transfer = place.worked(place.ask("copy", Name="data", As="backup", Replace=True)["ID"])
    assert (transfer.state, transfer.reason, transfer.sent_bytes) == (TransferState.DONE, "", len("of data"))
    assert described(place.folder("backup")) == described(place.folder("data"))
