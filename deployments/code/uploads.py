"""The uploaded folder in which a job works."""

import os
import posixpath
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import takewhile
from typing import Final, Self

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.code.rules.retention import derive_lasting_digest, select_lasting_entries
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.formats.entries import ROOT, BundleEntry
from deployments.models import Allocation, Version
from deployments.scripts.pins import PINS_MAX_CHARACTERS, Pins
from deployments.scripts.versions_file import VERSIONS_FILE, parse_versions_file
from deployments.uploads.services import locate_bundle_store, locate_job_bundle_store
from deployments.worker_interfaces import FileStore

# Where `run` and the dashboard put a project.
PROJECT_FOLDER: Final = "/work"

Allocations = Mapping[str, Mapping[str, Mapping[str, Mapping[str, object]]]]


def find_project_mount(workload: Workload) -> FileSpec | None:
    """Return the upload that has a workload's project: the outermost one around its working directory."""
    inside = [f"{workload.working_directory}/", f"{PROJECT_FOLDER}/"]
    mounts = sorted((file for file in workload.files if file.bundle), key=lambda file: len(file.path))
    return next((file for path in inside for file in mounts if path.startswith(f"{file.path}/")), None)


def list_project_mounts(allocations: Allocations) -> list[FileSpec]:
    """Return those of the `allocations` of a stored ensemble. There may be too many ensembles to parse each whole."""
    documents = (body["execution"].get("params") or {} for body in allocations.values())
    workloads = (
        Workload.from_params(
            {name: params[name] for name in ("files", "working_directory") if name in params}
        )
        for params in documents
    )
    return list(filter(None, map(find_project_mount, workloads)))


def list_job_upload_digests() -> set[str]:
    """Return the projects of all versions of this site's jobs. A guest's own site keeps its code."""
    versions = Version.objects.filter(
        deployment__only_tasks=True, deployment__site="", deployment__delete_wanted=False
    )
    documents = versions.values_list("ensemble__V1__allocations", flat=True).iterator()
    return {mount.bundle for allocations in documents for mount in list_project_mounts(allocations or {})}


def find_uploaded_pins(owner: Identity, workload: Workload) -> Pins | None:
    """Return the versions that a project has because it is the fetched code of an earlier job."""
    if (mount := find_project_mount(workload)) is None:
        return None
    with suppress(Refusal):  # the start says that the upload is missing
        return parse_versions_file(
            read_uploaded_text(owner, mount.bundle, VERSIONS_FILE, PINS_MAX_CHARACTERS)
        )
    return None


def read_uploaded_text(owner: Identity, bundle: str, path: str, max_bytes: int) -> str:
    """Return the text of a file in an upload; empty if it is not there, or too large."""
    store, name = locate_bundle_store(owner, bundle), os.fsencode(posixpath.normpath(path))
    segments = tuple(name.split(b"/"))
    # The list is sorted, and may be long.
    for entry in takewhile(lambda entry: entry.path_segments <= segments, store.read_entries(bundle)):
        if entry.path == name and entry.size <= max_bytes:
            return b"".join(store.content(entry)).decode(errors="replace")
    return ""


@dataclass(frozen=True)
class JobUpload:
    """A project in a store, and the `folder` at which its job has it."""

    store: FileStore
    digest: str
    folder: str

    @classmethod
    def find(cls, allocation: Allocation) -> Self | None:
        """Return the project of an instance, if it has one."""
        if (mount := find_project_mount(allocation.workload)) is None:
            return None
        store = locate_job_bundle_store(allocation, mount.bundle)
        return cls(store, mount.bundle, posixpath.normpath(mount.path))

    @cached_property
    def entries(self) -> list[BundleEntry] | None:
        """All that was uploaded; None if this node does not have the list."""
        try:
            return list(self.store.read_entries(self.digest))
        except Refusal:
            return None

    def list_stored_entries(self) -> list[BundleEntry]:
        """Return the entries whose content has not expired."""
        if self.store.has_bundle(self.digest):
            return self.entries or []
        has_code = self.store.has_bundle(derive_lasting_digest(self.digest))
        return select_lasting_entries(self.entries or ()) if has_code else []

    def has_chunk(self, chunk: str) -> bool:
        """Say whether a chunk belongs to those entries."""
        digests = (self.digest, derive_lasting_digest(self.digest))
        return any(self.store.is_chunk_in_bundle(digest, chunk) for digest in digests)

    def locate_entry(self, entry: BundleEntry) -> bytes:
        """Return the absolute path of an entry in the container, without its first slash."""
        top = os.fsencode(self.folder).lstrip(b"/")
        return top if entry.path == ROOT else posixpath.join(top, entry.path)
