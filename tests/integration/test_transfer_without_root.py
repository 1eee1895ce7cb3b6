"""A site that is not root copies the files of all users through its container engine."""

from types import SimpleNamespace

import pytest

from deployments.rules.states import TransferState
from tests.support.deployments.volume_copies import VolumeSite
from tests.support.deployments.volume_copies import place as place  # noqa: PLC0414 - a fixture
from tests.support.engine import connect_to_engine
from tests.support.trees import describe_folder, fill_folder


def test_unprivileged_site_copies_volumes_through_containers_and_keeps_owners(
    place: VolumeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect_to_engine().close()
    monkeypatch.setattr("workers.transfers.launcher.os", SimpleNamespace(geteuid=lambda: 1000))
    monkeypatch.delattr("workers.transfers.launcher.FileProcess")
    for name in ("data", "backup"):
        place.volume(name, f"of {name}")
        fill_folder(place.folder(name))
    transfer = place.worked(place.ask("copy", Name="data", As="backup", Replace=True)["ID"])
    assert (transfer.state, transfer.reason, transfer.sent_bytes) == (TransferState.DONE, "", len("of data"))
    assert describe_folder(place.folder("backup")) == describe_folder(place.folder("data"))
