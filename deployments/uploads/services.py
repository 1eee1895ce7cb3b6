"""Checks of the uploaded files that deployments use."""

import posixpath
from collections.abc import Container, Mapping

from django.db.models import Q, QuerySet, Sum

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Reason, Refusal
from capabilities.selectors import get_site_context
from deployments.allocations.services.kept_containers import list_startable_deployments
from deployments.ensemble.model import Ensemble
from deployments.ensemble.workload.model import Workload
from deployments.formats.bundle import FILES_VOLUME, Bundle
from deployments.formats.entries import FOLDER, LINK, decode_file_name
from deployments.formats.ignore import IgnoreRules
from deployments.formats.repository import Repository
from deployments.models import (
    EXPECTED_TO_RUN,
    Allocation,
    Array,
    Deployment,
    Hook,
    ResultsVersion,
    Version,
    VmImage,
    Wait,
)
from deployments.results.retention import list_versions_to_keep
from deployments.rules.states import ArrayState
from deployments.uploads.committed_folder import LINKS_MAX, refuse_credentials
from deployments.versions.pending_work import iter_planned_work
from deployments.versions.selectors import (
    iter_outdated_specs,
    list_retained_versions,
    list_versions_in_use,
)
from deployments.volumes.disk_limits import list_upload_limits
from deployments.worker_interfaces import (
    WORKER_INTERFACES,
    FetchedCommit,
    FileStore,
    ResultSource,
    SnapshotSource,
)
from node.models import Volume
from node.selectors import host_node, local_node

FETCHES = SharedSupply("fetches of repositories", "git_fetches_at_once", "busy", "try again soon", status=503)


def get_upload_store(owner: Identity) -> FileStore:
    """Return the uploaded files of an owner; raise Refusal in a process that cannot read them."""
    return _open_store(owner.did)


def _open_store(owner_key: str) -> FileStore:
    if WORKER_INTERFACES.files is None:
        raise Refusal("files_unavailable", "this process cannot read files", status=503)
    return WORKER_INTERFACES.files(owner_key)


def open_store_for_upload(owner: Identity) -> FileStore:
    """Return the uploaded files of an owner, as a store that refuses to grow beyond their limits."""
    store = get_upload_store(owner)
    versions = ResultsVersion.objects.filter(allocation__owner=owner).exclude(digest="")
    store.results_bytes = versions.aggregate(size=Sum("size_bytes"))["size"] or 0
    if limit := min(list_upload_limits(owner), default=None):
        volume = Volume.objects.filter(node=local_node(), owner=owner, name=FILES_VOLUME)
        # The usage includes the store as it was last measured. What has arrived since then counts, too.
        measured_bytes = min(store.size, volume.values_list("used_bytes", flat=True).first() or 0)
        store.limit_bytes, store.limit_reason = limit.left + measured_bytes, limit.reason
        volume.update(measured_at=None)
    return store


def complete_upload(owner: Identity, digest: str) -> Bundle:
    """Check and keep a bundle. A client does not send the results in it, which the site has. Raise Refusal."""
    if owner.is_guest:  # the lender's ledger would get the end of the upload only minutes later
        Volume.objects.filter(node=local_node(), owner=owner, name=FILES_VOLUME).update(measured_at=None)
    try:
        return get_upload_store(owner).commit_bundle(digest)
    except Refusal as refusal:
        if refusal.code != "files_missing":
            raise
    store = open_store_for_upload(owner)
    store.rebuild_shared_chunks(digest)
    return store.commit_bundle(digest)


def get_shared_upload_store() -> FileStore:
    """Return the uploaded files that everybody on the site may use: those of its host node."""
    return get_upload_store(host_node().identity)


def locate_bundle_store(owner: Identity, digest: str) -> FileStore:
    """Return the store that has a bundle for an owner: their own, or the shared one."""
    return _choose_store(get_upload_store(owner), digest)


def locate_job_bundle_store(allocation: Allocation, digest: str) -> FileStore:
    """Return the store that has a job's upload. A lender has one store for each person of the borrowing site."""
    return _choose_store(_open_store(allocation.storage_owner_key), digest)


def _choose_store(own: FileStore, digest: str) -> FileStore:
    shared = get_shared_upload_store()
    return shared if not own.has_bundle(digest) and shared.has_bundle(digest) else own


def find_bundle_origin(owner: Identity, digest: str) -> Repository | None:
    """Return the repository from which a bundle says that it comes; None for an upload, and for one that is gone."""
    try:
        return Bundle.parse(locate_bundle_store(owner, digest).read(digest)).origin
    except Refusal:
        return None


def load_build_ignore_rules(store: FileStore, digest: str, dockerfile: str) -> IgnoreRules:
    """Return what the ignore files of a bundle leave out of an image. Raise Refusal if they are invalid."""

    def read(path: str) -> bytes | None:
        for _ in range(LINKS_MAX):
            entry = next(
                (
                    candidate
                    for candidate in store.read_entries(digest)
                    if decode_file_name(candidate.path) == path
                ),
                None,
            )
            if entry is None or entry.type == FOLDER:
                break
            if entry.type != LINK:
                return next(store.content(entry), b"")  # a chunk is larger than an ignore file may be
            path = posixpath.normpath(posixpath.join(posixpath.dirname(path), decode_file_name(entry.to)))
        return None

    return IgnoreRules.for_build(read, dockerfile)


def fetch_git_repository(owner: Identity, repository: Repository) -> FetchedCommit:
    """Store the files of a Git repository for an owner. Raise Refusal if the server does not give them."""
    require_free_disk()
    if WORKER_INTERFACES.repository is None:
        raise Refusal("files_unavailable", "this process cannot fetch repositories", status=503)
    store = open_store_for_upload(owner)
    close_database_connection()
    with FETCHES.hold_slot((owner.pk,), wait_s=NUMBERS.files_answer_s):
        return WORKER_INTERFACES.repository(store, repository)


def get_results_source() -> ResultSource:
    """Return where results are; raise Refusal in a process that cannot read them."""
    if WORKER_INTERFACES.results is None:
        raise Refusal("files_unavailable", "this process cannot read files", status=503)
    return WORKER_INTERFACES.results


def get_snapshot_source() -> SnapshotSource:
    """Return what takes snapshots of results; raise Refusal in a process that cannot read files."""
    if WORKER_INTERFACES.snapshots is None:
        raise Refusal("files_unavailable", "this process cannot read files", status=503)
    return WORKER_INTERFACES.snapshots


def require_uploaded_bundles(
    owner: Identity, ensemble: Ensemble, *, only: Container[str] | None = None
) -> None:
    """Raise Refusal if the ensemble uses files that its owner has not uploaded, or an archive with credentials.

    `only` limits which count.
    """
    used = {name: spec.workload.bundles for name, spec in ensemble.allocations.items()}
    if not any(used.values()):
        return
    lacking = [
        Reason("files", f"the files {digest[:16]} are not on this site", f"allocations.{name}")
        for name, digests in used.items()
        for digest in digests
        if (only is None or digest in only) and not locate_bundle_store(owner, digest).has_bundle(digest)
    ]
    if lacking:
        raise Refusal(
            "files_missing",
            f"{lacking[0].path}: {lacking[0].message}",
            status=409,
            hint="deploy the compose file from the folder that has the files: that uploads them",
            reasons=tuple(lacking),
        )
    for name, digests in used.items():
        for digest in (digest for digest in digests if only is None or digest in only):
            credentials = locate_bundle_store(owner, digest).read_bundle(digest).credentials
            remedy = "leave them out of the archive"
            refuse_credentials(f"allocations.{name}: the upload has", credentials, remedy=remedy)


def require_uploaded_checkpoints(owner: Identity, ensemble: Ensemble, checkpoints: Mapping[str, str]) -> None:
    """Raise Refusal unless each allocation can continue with results, and its owner has uploaded these."""
    for name, digest in checkpoints.items():
        if name not in ensemble.allocations or not ensemble.allocations[name].keeps_results:
            raise Refusal(
                "invalid_request", f"Checkpoints: {name[:80]} is no job that continues with its results"
            )
        if not get_upload_store(owner).has_bundle(digest):
            raise Refusal(
                "files_missing", f"Checkpoints: the files {digest[:16]} are not on this site", status=409
            )


def list_file_digests_in_use(*, with_results: bool = True) -> set[str]:
    """Return the digests of uploaded files and the checksums of downloads that deployments and named images use."""
    named = VmImage.objects.exclude(bundle="").values_list("bundle", flat=True)
    deployments = list_startable_deployments()
    earlier = {
        digest
        for _, spec in iter_outdated_specs(deployments)
        for digest in _list_workload_digests(spec.workload)
    }
    # A hook starts an ended deployment again, and finds its repositories in its files.
    hooked = _collect_digests(Version.objects.filter(pk__in=Hook.objects.values("deployment__version")))
    # The tasks of an array that are not done may run, also long after its end.
    retried = _collect_digests(Array.objects.exclude(state=ArrayState.COMPLETED))
    specs = (spec for work in iter_planned_work() for spec in work.ensemble.allocations.values())
    later = {digest for spec in specs for digest in _list_workload_digests(spec.workload)}
    awaited = Wait.objects.filter(Q(deployment__awaits=True) | Q(array__awaits=True)).exclude(bundle="")
    results = set(awaited.values_list("bundle", flat=True))
    resuming = Allocation.objects.filter(deployment__in=deployments, current=True).exclude(checkpoint=None)
    resuming = resuming.exclude(deployment__site__in=get_site_context().parted)
    results.update(filter(None, resuming.values_list("checkpoint", flat=True)))
    if with_results:
        results.update(list_versions_to_keep(deployments).order_by().values_list("digest", flat=True))
    first = Deployment.objects.filter(EXPECTED_TO_RUN, first_checkpoints__isnull=False)
    results.update(
        digest for row in first.only("first_checkpoints") for digest in (row.first_checkpoints or {}).values()
    )
    return (
        _collect_digests(list_versions_in_use(deployments))
        | later
        | retried
        | earlier
        | hooked
        | {*named, *results}
    )


def list_rollback_file_digests() -> set[str]:
    """Return those of the last versions, to which somebody may go back."""
    return _collect_digests(list_retained_versions(list_startable_deployments()))


def _collect_digests(rows: QuerySet[Version] | QuerySet[Array]) -> set[str]:
    documents = rows.values_list("ensemble", flat=True).iterator()
    bodies = (body for document in documents for body in document["V1"]["allocations"].values())
    return {
        digest
        for body in bodies
        for digest in _list_workload_digests(Workload.from_params(body["execution"].get("params")))
    }


def _list_workload_digests(workload: Workload) -> list[str]:
    return [*workload.bundles, *workload.downloads]
