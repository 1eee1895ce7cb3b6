"""A worker that stops while it fills a new volume leaves nothing that the next one takes for whole."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from node.workers.stopping import Interrupted
from tests.integration.docker_rig import Rig
from workers.executors.docker.starting import volumes
from workers.executors.order import Mount
from workers.storage.volume.folders import prepare_volume_mounts


def test_a_volume_that_was_filled_in_part_is_filled_again(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    chunks = itertools.count()

    def volume() -> tuple[Mount, ...]:
        # The container can run only if all of its one program has arrived.
        asked = [{"src": "programs", "mount_destination": "/bin"}]
        return prepare_volume_mounts(asked, home=rig.home, owner_did="did:key:owner", allowances=())

    def stop_in_the_middle() -> None:
        if next(chunks) == 20:
            raise Interrupted

    request = rig.request("true", mounts=volume())
    monkeypatch.setattr(volumes, "raise_if_stopping", stop_in_the_middle)
    with pytest.raises(Interrupted):
        rig.docker.start(request)
    assert any(request.mounts[0].source.iterdir())
    rig.docker.start(replace(request, mounts=volume()))
    assert rig.ended(request.execution_id).exit_code == 0
    assert not volume()[0].new
