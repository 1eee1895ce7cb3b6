"""Jobs with an uploaded project, whose attempts the test plays."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from deployments.code.rules.files import EarlierResultPaths
from deployments.engine.advance import deployment_advance
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.models import Allocation
from deployments.uploads.services import get_upload_store
from dmsweb.client.single_task import SingleTask, render_ensemble
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene
from tests.support.folders import write_files
from tests.support.storage.file_store import upload_folder

# Earlier than the files of `make_archive`.
UPLOADED_S = 1_500_000_000


@dataclass
class Lab:
    """Bob's jobs, each with a project of its own. The image `failing` fails."""

    people: Any
    root: Path

    @property
    def scene(self) -> Scene:
        bob = self.people.identity("bob")
        return Scene(self.people.node, bob, bob, bob)

    def render(
        self,
        files: Mapping[str, str],
        *,
        earlier: Iterable[str] = (),
        at_s: float = UPLOADED_S,
        **fields: Any,
    ) -> str:
        """Upload files, of which some are `earlier` results, and return the ensemble of `run train.py` in them."""
        folder, store = write_files(Path(mkdtemp(dir=self.root)), files), get_upload_store(self.scene.alice)
        for name in files:
            os.utime(folder / name, (at_s, at_s))
        defaults = {
            "name": "train",
            "image": "python:3.12",
            "command": ["python", "train.py"],
            "python": PythonEnvironment(project="/work"),
            "folder": store.commit_bundle(upload_folder(store, folder)).digest,
            "metadata": EarlierResultPaths.collect(files, set(earlier)).build_metadata(),
        }
        task = SingleTask(
            executor="docker", cpu=0.1, ram="64MiB", disk="1", has_upload=True, **defaults | fields
        )
        return render_ensemble(task)

    def start(self, files: Mapping[str, str], **fields: Any) -> Allocation:
        """Return the instance of a new job that runs."""
        key = self.scene.ask("new", Ensemble=self.render(files, **fields))["EnsembleID"]
        deployment_advance(key)
        factories.started(Allocation.objects.get(deployment=key))
        deployment_advance(key)
        return Allocation.objects.get(deployment=key)

    def run(
        self, files: Mapping[str, str], *, continues: Allocation | None = None, **fields: Any
    ) -> Allocation:
        """Run a new job, or the next version of one, to its end, and return its instance."""
        scene, ensemble = self.scene, self.render(files, **fields)
        if continues:
            scene.key = continues.deployment_id
            scene.ask("update", EnsembleID=scene.key, Ensemble=ensemble)
        else:
            scene.key = scene.ask("new", Ensemble=ensemble)["EnsembleID"]
        scene.work()
        return scene.row.allocations.get()

    def get(self, path: str, person: str = "bob", **query: Any) -> Any:
        """Return the document of a REST resource."""
        response = self.people.client(person).get(f"/api/v1/{path}/", query)
        assert response.status_code == 200, response.content
        return response.json()
