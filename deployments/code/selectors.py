"""Finds the code of one version of a job, for those who may read the job's files."""

import posixpath
import re
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.arrays.selectors import arrays_visible_to
from deployments.code.rules.difference import ProjectFiles
from deployments.code.rules.files import EarlierResultPaths
from deployments.code.uploads import JobUpload, find_project_mount
from deployments.ensemble.fields.allocations import AllocationSpec
from deployments.exec.services import EXEC
from deployments.models import Deployment, Version
from deployments.rules.pins import load_pins
from deployments.scripts.pins import Pins
from deployments.selectors import deployment_get
from deployments.sharing.checks import find_capability_refusal
from deployments.updates.selectors import may_read_version
from deployments.uploads.services import locate_bundle_store
from deployments.versions.selectors import find_readable_ensemble

_WITH_VERSION: Final = re.compile(r"(.+)@([0-9]{1,9})", re.DOTALL)


@dataclass(frozen=True)
class CodeVersion:
    """A version of a job, with its task and its project."""

    job: Deployment
    version: Version
    spec: AllocationSpec
    upload: JobUpload

    @property
    def key(self) -> str:
        """The text that names exactly this version."""
        return f"{self.job.pk}@{self.version.number}"

    @cached_property
    def files(self) -> ProjectFiles:
        """The files that were uploaded."""
        results = EarlierResultPaths.parse(self.version.ensemble["V1"].get("metadata") or {})
        return ProjectFiles.split(self.upload.entries or (), results)

    @cached_property
    def pins(self) -> Pins | None:
        """The versions with which it has started. An instance that never did still has those of its predecessor."""
        started = self.job.instances.filter(
            name=self.spec.name, version=self.version, attempts__started_at__isnull=False
        )
        return load_pins(started.order_by("-round").values_list("pins", flat=True).first())


def get_code_version(identity: Identity, key: str) -> CodeVersion:
    """Return the code of a job, which `key` names as `deployment_get` takes it, or as JOB@VERSION. Raise Refusal."""
    if refusal := find_capability_refusal(identity, EXEC):
        raise refusal
    job, number = _get_job(identity, key)
    version = job.version if number is None else job.versions.filter(number=number).first()
    if version is None:
        hint = f"{DMS} deployments history {job.pk[:8]} lists its versions"
        raise Refusal("not_found", f"{job.name} has no version {number}", status=404, hint=hint)
    if not may_read_version(identity, version):
        detail = f"only those who may change {job.name} can read its earlier versions"
        raise Refusal("not_authorized", detail, status=403)
    ensemble = find_readable_ensemble(version.pk)
    for spec in ensemble.allocations.values() if ensemble and ensemble.only_tasks and not job.site else ():
        if mount := find_project_mount(spec.workload):
            store = locate_bundle_store(job.owner, mount.bundle)
            upload = JobUpload(store, mount.bundle, posixpath.normpath(mount.path))
            if upload.entries is None:
                raise Refusal("files_missing", f"the site no longer has the code of {job.name}", status=409)
            return CodeVersion(job, version, spec, upload)
    hint = "name a job of a script, or one with an uploaded folder"
    raise Refusal("no_code", f"{job.name} is no job with an uploaded project", status=409, hint=hint)


def _get_job(identity: Identity, key: str) -> tuple[Deployment, int | None]:
    """A name may itself end like a version, as that of `train.py scans@2` does."""
    try:
        return deployment_get(identity, key, to=EXEC), None
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        if match := _WITH_VERSION.fullmatch(key):
            return deployment_get(identity, match[1], to=EXEC), int(match[2])
        if arrays_visible_to(identity).filter(name=key).exists():
            detail = f"{key} is an array, whose tasks may have run different code"
            raise Refusal("no_code", detail, status=409, hint=f"name a task, such as '{key}#0'") from None
        raise
