"""Checks of the uploaded files that deployments use, and notes about the results that they leave."""

from __future__ import annotations

import posixpath
from collections.abc import Container
from dataclasses import asdict
from typing import Any

from django.db.models import Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Reason, Refusal
from deployments.lifecycle.allocation.services.kept import startable_deployments
from deployments.lifecycle.version.selectors import earlier_in_use, versions_in_use, versions_kept
from deployments.models import Allocation, Array, Hook, Version, VmImage, Wait
from deployments.outside import OUTSIDE, Fetched, FileStore, ResultSource
from deployments.rules.events import EventKind
from deployments.rules.states import ArrayState
from deployments.services.timeline import record
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.formats.bundle import Bundle
from deployments.spec.formats.entries import FOLDER, LINK, text_of
from deployments.spec.formats.ignore import Ignored
from deployments.spec.formats.repository import Repository
from deployments.spec.formats.results import Left
from deployments.waiting import planned
from node.machine.rules.quantities import format_byte_size
from node.selectors import host_node

LINKS_MAX = 8
FETCHES = SharedSupply("fetches of repositories", "git_fetches_at_once", "busy", "try again soon", status=503)


def store_of(owner: Identity) -> FileStore:
    """Return the uploaded files of an owner; raise Refusal in a process that cannot read them."""
    if OUTSIDE.files is None:
        raise Refusal("files_unavailable", "this process cannot read files", status=503)
    return OUTSIDE.files(owner.did)


def shared_store() -> FileStore:
    """Return the uploaded files that everybody on the site may use: those of its host node."""
    return store_of(host_node().identity)


def store_with(owner: Identity, digest: str) -> FileStore:
    """Return the store that has a bundle for an owner: their own, or the shared one."""
    own, shared = store_of(owner), shared_store()
    return shared if not own.has(digest) and shared.has(digest) else own


def origin_of(owner: Identity, digest: str) -> Repository | None:
    """Return the repository from which a bundle says that it comes; None for an upload, and for one that is gone."""
    try:
        return Bundle.parse(store_with(owner, digest).read(digest)).origin
    except Refusal:
        return None


def ignored_by_build(store: FileStore, digest: str, dockerfile: str) -> Ignored:
    """Return what the ignore files of a bundle leave out of an image. Raise Refusal if they are invalid."""

    def read(path: str) -> bytes | None:
        for _ in range(LINKS_MAX):
            entry = next((one for one in store.entries(digest) if text_of(one.path) == path), None)
            if entry is None or entry.type == FOLDER:
                break
            if entry.type != LINK:
                return next(store.content(entry), b"")  # a chunk is larger than an ignore file may be
            path = posixpath.normpath(posixpath.join(posixpath.dirname(path), text_of(entry.to)))
        return None

    return Ignored.for_build(read, dockerfile)


def fetch(owner: Identity, repository: Repository) -> Fetched:
    """Store the files of a Git repository for an owner. Raise Refusal if the server does not give them."""
    require_free_disk()
    if OUTSIDE.repository is None:
        raise Refusal("files_unavailable", "this process cannot fetch repositories", status=503)
    close_database_connection()
    with FETCHES.hold_slot((owner.pk,), wait_s=NUMBERS.files_answer_s):
        return OUTSIDE.repository(owner.did, repository)


def results_source() -> ResultSource:
    """Return where results are; raise Refusal in a process that cannot read them."""
    if OUTSIDE.results is None:
        raise Refusal("files_unavailable", "this process cannot read files", status=503)
    return OUTSIDE.results


def results_note(allocation: Allocation, left: Left) -> None:
    """Say on the timeline which results an allocation has left."""
    text = "; ".join([f"{allocation} left results of {format_byte_size(left.size)}", *left.left_out])
    record(allocation.deployment, EventKind.RESULTS, text, allocation=allocation, **asdict(left))


def results_left(allocation: Allocation) -> Left:
    """Return which results the newest attempt has left, as the timeline says it."""
    last = allocation.events.filter(kind=EventKind.RESULTS).last()
    return Left() if last is None else Left(**{key: _tuple(value) for key, value in last.data.items()})


def _tuple(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


def demand_bundles(owner: Identity, ensemble: Ensemble, *, only: Container[str] | None = None) -> None:
    """Raise Refusal if the ensemble uses files that its owner has not uploaded. `only` limits which count."""
    used = {name: spec.workload.bundles for name, spec in ensemble.allocations.items()}
    if not any(used.values()):
        return
    lacking = [
        Reason("files", f"the files {digest[:16]} are not on this site", f"allocations.{name}")
        for name, digests in used.items()
        for digest in digests
        if (only is None or digest in only) and not store_with(owner, digest).has(digest)
    ]
    if lacking:
        raise Refusal(
            "files_missing",
            f"{lacking[0].path}: {lacking[0].message}",
            status=409,
            hint="deploy the compose file from the folder that has the files: that uploads them",
            reasons=tuple(lacking),
        )


def files_in_use() -> set[str]:
    """Return the digests of uploaded files and the checksums of downloads that deployments and named images use."""
    named = VmImage.objects.exclude(bundle="").values_list("bundle", flat=True)
    deployments = startable_deployments()
    earlier = {one for _, spec in earlier_in_use(deployments) for one in _files(spec.workload)}
    # A hook starts an ended deployment again, and finds its repositories in its files.
    hooked = _files_of(Version.objects.filter(pk__in=Hook.objects.values("deployment__version")))
    # The tasks of an array that are not done may run, also long after its end.
    retried = _files_of(Array.objects.exclude(state=ArrayState.COMPLETED))
    specs = (spec for work in planned() for spec in work.ensemble.allocations.values())
    later = {one for spec in specs for one in _files(spec.workload)}
    awaited = Wait.objects.filter(Q(deployment__awaits=True) | Q(array__awaits=True)).exclude(bundle="")
    results = set(awaited.values_list("bundle", flat=True))
    resuming = Allocation.objects.filter(deployment__in=deployments, current=True).exclude(checkpoint=None)
    results.update(filter(None, resuming.values_list("checkpoint", flat=True)))
    return _files_of(versions_in_use(deployments)) | later | retried | earlier | hooked | {*named, *results}


def files_kept() -> set[str]:
    """Return those of the last versions, to which somebody may go back."""
    return _files_of(versions_kept(startable_deployments()))


def _files_of(rows: QuerySet[Version] | QuerySet[Array]) -> set[str]:
    documents = rows.values_list("ensemble", flat=True).iterator()
    bodies = (body for document in documents for body in document["V1"]["allocations"].values())
    return {digest for body in bodies for digest in _files(Workload.of(body["execution"].get("params")))}


def _files(workload: Workload) -> list[str]:
    return [*workload.bundles, *workload.downloads]
