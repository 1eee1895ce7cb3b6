"""Requests for images that a node builds; the images are removed afterwards."""

import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from deployments.rules.images import derive_image_name
from dmsweb.client.uploads.scan import scan_into_bundle
from tests.integration.docker_rig import Rig
from workers.executors.order import ExecutionRequest
from workers.images.access import OWNER
from workers.images.building.steps import compute_owner_label
from workers.uploads.inputs import BundleBuildContext
from workers.uploads.store import BundleStore


class Build:
    """Makes the request for an image from a Dockerfile and a file `a.txt`."""

    def __init__(self, rig: Rig, folder: Path) -> None:
        self._rig, self._store, self.top = rig, BundleStore(folder / "store"), folder / "top"
        self.top.mkdir()
        (self.top / "a.txt").write_text("from the folder\n")
        # Other tests build images on the same engine at the same time.
        self.owner, self.second = (f"did:key:{uuid.uuid4().hex}" for _ in range(2))

    def __call__(self, text: str, *command: str, **changes: Any) -> ExecutionRequest:
        (self.top / "Dockerfile").write_text(text)
        digest = scan_into_bundle(self.top, lambda _, data: self._store.add(data), for_image=True).digest
        params = {"image": "team/My_App:2", "build": {"context": digest} | changes.pop("build", {})}
        folder = BundleBuildContext(
            self._store, digest, lambda: self._store.verify(digest), refetchable=False
        )
        return self._rig.request(
            *command, params=params, context=folder, **{"owner_did": self.owner} | changes
        )

    @staticmethod
    def image_of(request: ExecutionRequest) -> str:
        """Return the name of the image that the node builds for a request."""
        owner = {"owner": request.owner_did, "deployment": request.deployment_id}
        return derive_image_name(request.workload, node=request.node_did, **owner)


@pytest.fixture
def build(rig: Rig, docker_client: DockerClient, tmp_path: Path) -> Iterator[Build]:
    """The requests of an owner and a second person."""
    made = Build(rig, tmp_path)
    yield made
    rig.clean(docker_client)
    for owner in (made.owner, made.second):
        for image in docker_client.images.list(filters={"label": f"{OWNER}={compute_owner_label(owner)}"}):
            docker_client.images.remove(str(image.id), force=True)
