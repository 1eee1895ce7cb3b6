"""The next version of a job that continues with corrected files."""

import re
import shlex
from dataclasses import dataclass
from typing import Final, Self

from capabilities.models import Identity
from deployments.code.summary import COMMIT, UNCOMMITTED
from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.ensemble.text.placeholders import escape_placeholders
from deployments.models import Deployment
from deployments.rules import states
from deployments.scripts.chosen_folder import TOP
from deployments.submission.uploaded_project import find_project_execution, require_upload
from deployments.versions.selectors import find_job_spec

OFFICIAL_IMAGE: Final = re.compile(r"python:3[.0-9]+")


@dataclass(frozen=True, slots=True)
class UnfinishedJob:
    """A job that has failed or was stopped, and works in the uploaded folder `digest`."""

    deployment: Deployment
    spec: AllocationSpec
    digest: str

    @classmethod
    def find(cls, deployment: Deployment) -> Self | None:
        """Return the job if the deployment is such a one."""
        is_unfinished = deployment.status in states.TERMINAL and deployment.shown != states.COMPLETED
        spec = find_job_spec(deployment) if is_unfinished and not deployment.paused else None
        if spec is None or deployment.is_array_task or deployment.is_shell:
            return None
        digest = next((file.bundle for file in spec.workload.files if file.path == str(TOP)), "")
        return cls(deployment, spec, digest) if digest and digest in deployment.source else None

    @property
    def command(self) -> str:
        """Its command as it is typed in a shell."""
        return shlex.join((*self.spec.workload.entrypoint, *self.spec.workload.cmd))

    def replace_folder(self, uploader: Identity, digest: str) -> str:
        """Return its text with another upload, and with the Python and the packages of that. Raise Refusal."""
        require_upload(uploader, digest)
        text = self.deployment.source.replace(self.digest, digest)
        root, ensemble = unwrap_ensemble_data(parse_literal_yaml(text))
        # A browser does not know which commit the files are from.
        edits: dict[KeyPath, object] = {
            (*root, "metadata", key): "" for key in (COMMIT, UNCOMMITTED) if self.deployment.metadata.get(key)
        }
        has_params = "params" in ensemble["allocations"][self.spec.name]["execution"]
        execution = (*root, "allocations", self.spec.name, "execution", *["params"] * has_params)
        for path, value in self._list_project_changes(uploader, digest):
            edits[*execution, *path] = escape_placeholders(value) or None
        return set_yaml_values(text, edits)

    def _list_project_changes(self, uploader: Identity, digest: str) -> list[tuple[KeyPath, str]]:
        """Return the fields for which the new project needs other values. An image of the person's own stays."""
        workload = self.spec.workload
        if workload.python is None:
            return []
        execution = find_project_execution(uploader, digest, workload.cmd, workload.working_directory)
        changes: list[tuple[KeyPath, str]] = [
            (("python", name), getattr(execution.python, name))
            for name in ("project", "dependencies", "package")
            if getattr(execution.python, name) != getattr(workload.python, name)
        ]
        if OFFICIAL_IMAGE.fullmatch(workload.image) and execution.image != workload.image:
            changes.append((("image",), execution.image))
        return changes
