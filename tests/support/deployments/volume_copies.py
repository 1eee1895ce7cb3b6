"""A site whose people copy volumes."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Transfer
from deployments.transfers import progress
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import Node, Volume
from node.outside import OUTSIDE
from node.volumes.services import record_volume_mount, record_volume_size
from tests.support.deployments import factories
from tests.support.trees import MIB
from workers.transfers.services import drive_transfer
from workers.uploads.removal import remove_folder
from workers.volumes.folders import get_owner_folder, prepare_named_volume
from workers.volumes.services import VolumeMeter, purge_deleted_volume


@dataclass
class VolumeSite:
    node: Node
    alice: Identity
    bob: Identity

    def ask(self, verb: str, who: Identity | None = None, **payload: Any) -> dict[str, Any]:
        path, source = (verb, "peer") if verb.startswith("/") else (f"/dms/node/volume/{verb}", "rest")
        return invoke(
            identity=who or self.alice, path=path, payload=payload, source=source, node=self.node
        ).wire()

    def folder(self, name: str) -> Path:
        return get_owner_folder(settings.DMS_HOME.root, self.alice.did) / name

    def volume(self, name: str, text: str = "notes") -> Volume:
        folder = prepare_named_volume(settings.DMS_HOME.root, self.alice.did, name)
        (folder / "notes").write_text(text)
        row = record_volume_mount(
            self.node, owner=self.alice, folder=folder.parent.name, name=name, now=timezone.now()
        )
        return record_volume_size(row.pk, MIB, timezone.now()) or row

    def mounting(self, name: str) -> Allocation:
        service = factories.make_allocation(
            "service", volumes=[{"type": "local", "src": name, "mount_destination": "/d"}]
        )
        deployment = factories.submit_ensemble(
            self.node, self.alice, factories.make_ensemble({"db": service}), name=f"uses-{name}"
        )
        deployment_advance(deployment.pk)
        return deployment.allocations.get()

    def worked(self, key: int) -> Transfer:
        """Do what the workers do, until they would wait."""
        for _ in range(2):
            progress.collect_due_transfers(timezone.now())
            drive_transfer(key)
        VolumeMeter().sweep(self.node)
        for row in Volume.objects.filter(delete_wanted=True):
            purge_deleted_volume(row)
        return Transfer.objects.get(pk=key)

    def names(self) -> list[str]:
        names = sorted(one.name for one in self.folder("").iterdir() if one.name != ".files")
        assert names == list(Volume.objects.exclude(name=".files").values_list("name", flat=True))
        return names


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[VolumeSite]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    remove_folder(volumes := settings.DMS_HOME.path("work", "volumes"))
    node = factories.make_node()
    yield VolumeSite(node, *(ensure_user_identity(create_user(name)) for name in ("alice", "bob")))
    remove_folder(volumes)


def get_refusal(code: str, place: VolumeSite, verb: str, who: Identity | None = None, **payload: Any) -> str:
    with pytest.raises(Refusal) as raised:
        place.ask(verb, who, **payload)
    assert raised.value.code == code, raised.value.detail_with_hint
    return raised.value.detail_with_hint
