"""The only copies of files, which a backup takes along, and the rows that a restore marks for missing files.

The original of a dataset is a tree with links, owners and any names, which may be too large for a second copy on the
disk. So restic reads the stores where they are. An archive has only plain files, and gets the content of each version
as one stream.

The checkpoints of running jobs exist only in their containers. A backup takes a snapshot of each, and leaves nothing of
it on the running site, where it would take the job's disk. A restore makes it the copy with which the job continues.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import IO, BinaryIO, Final

from django.conf import settings
from django.db import connection
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.statement_columns import build_event_columns
from deployments.code.rules.retention import derive_lasting_digest
from deployments.code.uploads import list_job_upload_digests
from deployments.formats.archives import open_chunk_stream
from deployments.formats.bundle import DATASETS_VOLUME
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE, BundleEntry
from deployments.logs.rules.text import build_log_notice
from deployments.models import Allocation, DatasetVersion, DeploymentEvent, ResultsVersion, VmImage
from deployments.results.copies import list_running_attempts, record_results_copy
from deployments.results.retention import (
    build_starting_point_filter,
    is_handed_over,
    list_unfetched_versions,
)
from deployments.results.rules.descriptions import AttemptResults, Omission
from deployments.results.statements import NOT_IN_BACKUP, LogsNotInBackup, ResultsNotInBackup
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.uploads.services import list_file_digests_in_use, list_rollback_file_digests
from dmsweb.backup.archive import BackupFile, SavedCheckpoint
from dmsweb.backup.contents import BackupOmission
from node.backups.selectors import list_unfinished_backup_runs
from node.backups.services import read_site_did_column
from node.models import SiteStorage
from node.pages.rules.formats import format_count
from node.selectors import local_node
from node.volumes.person_keys import extract_owner_folder
from workers.datasets.store import PLACES, DatasetStore
from workers.executors.base import ExecutorError
from workers.logs.files import MISSING
from workers.logs.storage import get_attempt_folder
from workers.results.conversion import measure_archives
from workers.results.snapshots import take_single_snapshot
from workers.results.store import ResultsStore
from workers.storage import attempts
from workers.storage.chunks import list_guest_folders
from workers.storage.objects import reconcile_stored_objects
from workers.streams.node import is_sibling_node
from workers.uploads.removal import remove_folder
from workers.uploads.store import INDEX, BundleStore, list_store_folders

IN_STORAGE: Final = "the uploads, datasets, VM images, results, logs and templates in the storage"
NO_DATASET: Final = f"its files were {NOT_IN_BACKUP}: publish it again with {DMS} volumes publish"
NO_IMAGE: Final = (
    f"its file was {NOT_IN_BACKUP}: delete it, and add it again with {DMS} deployments vm image add"
)

CONTENT: Final = "content"


def collect_vm_image_files(home: Path) -> dict[str, Path]:
    """Return the files of the uploaded VM images that are whole, by their names in a backup."""
    if VmImage._meta.db_table not in connection.introspection.table_names():
        return {}  # the database of release 0.1
    store, bundles = (
        BundleStore.for_owner(home, read_site_did_column()),
        VmImage.objects.exclude(bundle="").values_list("bundle", flat=True),
    )
    return {
        path.relative_to(home).as_posix(): path
        for bundle in bundles
        for path in store.list_bundle_files(bundle)
    }


def collect_uploaded_files(home: Path, results: Collection[str] = ()) -> dict[str, Path]:
    """Return the uploads that deployments need to run again, the code of jobs, and the first files of volumes.

    `results` are the digests of further bundles. Those of guests are left out.
    """
    needed = {*list_file_digests_in_use(with_results=False), *list_rollback_file_digests(), *results}
    code = {digest: derive_lasting_digest(digest) for digest in list_job_upload_digests()}
    paths: list[Path] = []
    for store in _list_own_stores(home):
        present = set(store.list_bundle_digests())
        # Until the next cleanup has set the code of a new job apart, its upload stands in.
        bundles = present & {*needed, *(part if part in present else whole for whole, part in code.items())}
        paths += _list_store_files(store, bundles)
    return {path.relative_to(home).as_posix(): path for path in paths}


def collect_all_bundle_files(home: Path) -> dict[str, Path]:
    """Return all uploads and results. The rows of an older release cannot be asked which are needed."""
    return {
        path.relative_to(home).as_posix(): path
        for store in _list_own_stores(home)
        for path in _list_store_files(store, store.list_bundle_digests())
    }


def _list_own_stores(home: Path) -> list[BundleStore]:
    folders = list_store_folders(home)
    guests = list_guest_folders() if folders else ()  # the database of release 0.1 cannot tell
    return [BundleStore(root) for root in folders if extract_owner_folder(root.parent.name) not in guests]


def _list_store_files(store: BundleStore, bundles: Collection[str]) -> list[Path]:
    return [
        *(path for bundle in bundles for path in store.list_bundle_files(bundle)),
        *store.root.glob("begun/*"),
    ]


def list_results_digests(*, with_downloaded: bool) -> set[str]:
    """Return the results of the site's own jobs that nobody has downloaded, or with which a job would continue."""
    versions = ResultsVersion.objects.filter(allocation__deployment__site="").exclude(digest="")
    if not with_downloaded:
        is_only_copy = Q(pk__in=list_unfetched_versions().values("pk"))
        versions = versions.filter(is_only_copy | build_starting_point_filter())
    return set(versions.values_list("digest", flat=True))


def list_storage_omissions() -> list[BackupOmission]:
    """Return the storages of the site as things that its backup does not hold."""
    if SiteStorage._meta.db_table not in connection.introspection.table_names():
        return []  # a backup may come before the migrations
    return [
        BackupOmission(
            what=f"{IN_STORAGE} {address}; a restored site reads them from there, so back it up too", paths=[]
        )
        for address in SiteStorage.objects.order_by("pk").values_list("address", flat=True)
    ]


def _compare_storages() -> list[BackupOmission]:
    """Forget the files that were deleted from a storage since the backup, and say so."""
    lacking = []
    for storage in SiteStorage.objects.order_by("pk"):
        try:
            if lost := reconcile_stored_objects(storage):
                lacking.append(f"{format_count(lost, 'file')} that {storage} no longer has")
        except Refusal as refusal:
            lacking.append(f"perhaps files of {storage}, which was not checked: {refusal.detail}")
    SiteStorage.objects.update(compared_at=None)
    return [BackupOmission(what=what, paths=[]) for what in lacking]


def _is_stored(store: BundleStore, digest: str) -> bool:
    return bool((stored := store.site_storage) and stored.has_bundle_row(digest))


def mark_rows_without_files(homes: Sequence[Path], *, logs: bool) -> list[BackupOmission]:
    """Mark the rows of a restored site whose files are missing, and return the VM images and datasets among them.

    Django's home is the restored one. Their files may be in any of `homes`. `logs`: the backup has them.
    """
    list_unfinished_backup_runs().delete()  # the backup was made in the middle of one
    of_storages = _compare_storages()
    _mark_results(homes)
    if not logs:
        _mark_logs()
    VmImage.objects.filter(bundle="", state=VmImage.State.HERE).update(state=VmImage.State.FETCHING)
    uploaded = VmImage.objects.exclude(bundle="").select_related("owner")
    places = [BundleStore.for_owner(home, read_site_did_column()) for home in homes]
    lost = [
        image
        for image in uploaded
        if not any(
            store.list_bundle_files(image.bundle) or _is_stored(store, image.bundle) for store in places
        )
    ]
    VmImage.objects.filter(pk__in=[lost_image.pk for lost_image in lost]).update(
        state=VmImage.State.FAILED, progress=NO_IMAGE
    )
    images = [
        BackupOmission(what=f"the VM image {image.full_name}; add it again", paths=[]) for image in lost
    ]
    return of_storages + images + _mark_datasets(homes)


def _mark_datasets(homes: Sequence[Path]) -> list[BackupOmission]:
    """Let nothing mount the versions without an original. They are ready again when somebody has copied that."""
    lost = []
    for version in DatasetVersion.objects.filter(state=DatasetVersion.State.READY).select_related(
        "dataset__owner"
    ):
        owner = version.dataset.owner
        places = [DatasetStore.for_originals(owner.did, home) for home in homes]
        if not any(_is_stored(store, version.digest) or store.has_bundle(version.digest) for store in places):
            version.state, version.note = DatasetVersion.State.FAILED, NO_DATASET
            version.save(update_fields=["state", "note"])
            lost.append(BackupOmission(what=f"the dataset {version} of {owner}; publish it again", paths=[]))
    return lost


def _mark_results(homes: Sequence[Path]) -> None:
    """Say which final results are gone, and forget such copies, so that no job tries to continue with one."""
    for version in ResultsVersion.objects.select_related("allocation__owner", "allocation__deployment"):
        allocation, digest = version.allocation, version.digest
        stores = [BundleStore.for_owner(home, allocation.storage_owner_key) for home in homes]
        is_here = digest and any(
            store.list_bundle_files(digest) or _is_stored(store, digest) for store in stores
        )
        if is_here or not any(version.places) or is_handed_over(version) or measure_archives(allocation):
            continue
        ended_at = allocation.end_known_at or timezone.now()
        may_come_again = timezone.now() - ended_at < timedelta(seconds=NUMBERS.results_late_s)
        if not version.is_final or (may_come_again and allocation.node.site):
            version.delete()  # without its row, a final version is fetched from the other site again
            continue
        if may_come_again and is_sibling_node(allocation.node):
            continue
        left = AttemptResults(omissions=(Omission(f"they were {NOT_IN_BACKUP}"),), attempt=version.attempt)
        version.digest, version.size_bytes, version.places = "", 0, []
        version.omissions = [omission.document() for omission in left.omissions]
        version.save()
        for event in allocation.events.filter(kind=EventKind.RESULTS):
            if event.data.get("attempt", 0) in (0, version.attempt) and any(event.data.get("places", ())):
                columns = build_event_columns(ResultsNotInBackup(event.statement))
                DeploymentEvent.objects.filter(pk=event.pk).update(**columns, data=left.document())


def _mark_logs() -> None:
    """Say in the log of each ended allocation, and on the timeline, that the log is missing and not empty."""
    ended = Allocation.objects.filter(status__in=states.ALLOCATION_TERMINAL, attempt__gt=0, node__site="")
    lacking = [
        row
        for row in ended.defer("spec").iterator()
        if row.attempt not in attempts.load_stored_attempts(row, attempts.LOG)
    ]
    DeploymentEvent.objects.bulk_create(
        DeploymentEvent(deployment_id=key, kind=EventKind.NOTICE, **build_event_columns(LogsNotInBackup()))
        for key in {row.deployment_id for row in lacking}
    )
    for allocation in lacking:
        folder = get_attempt_folder(allocation, allocation.attempt)
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        (folder / MISSING).write_bytes(build_log_notice(f"log not kept: it was {NOT_IN_BACKUP}")[2])


@dataclass(frozen=True, slots=True)
class DatasetContent:
    """The files of a version, one after the other; implements `dmsweb.backup.archive.BackupFile`."""

    store: DatasetStore
    digest: str

    def open(self, mode: str) -> IO[bytes]:
        """Return the stream. Reading raises Refusal if the original is damaged or has just been withdrawn."""
        return open_chunk_stream(self._iter_chunks())

    def _iter_chunks(self) -> Iterator[bytes]:
        try:
            for entry in self.store.read_entries(self.digest):
                if entry.type == FILE:
                    yield from self.store.content(entry)
        except Refusal as refusal:
            raise Refusal(
                refusal.code,
                f"the dataset in {self.store.get_bundle_folder(self.digest)} cannot be read",
                status=409,
                hint="if it was just withdrawn, try again; otherwise withdraw it, or use --no-data",
            ) from None


class UnpackingStore(DatasetStore):
    """Makes the tree of one version from the stream that `DatasetContent` gave."""

    def __init__(self, root: Path, stream: BinaryIO) -> None:
        super().__init__(root)
        self._stream = stream

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the next file of the stream."""
        for offset in range(0, entry.size, BUNDLE_CHUNK_BYTES):
            yield self._stream.read(min(BUNDLE_CHUNK_BYTES, entry.size - offset))


def list_dataset_folders(home: Path) -> list[Path]:
    """Return the stores of all owners."""
    return sorted(home.glob(f"work/volumes/*/{DATASETS_VOLUME}"))


def collect_dataset_files(home: Path) -> dict[str, BackupFile]:
    """Return the lists and the content of all complete originals, by their names in an archive."""
    files: dict[Path, BackupFile] = {}
    for store in map(DatasetStore, list_dataset_folders(home)):
        for digest in store.list_bundle_digests():
            folder = store.get_bundle_folder(digest)
            if (folder / INDEX).exists() and (folder / PLACES).exists():
                chunks = (
                    Path(store.locate_chunk(name)) for name in (digest, *store.read_bundle(digest).list)
                )
                files |= {path: path for path in (*chunks, folder / INDEX)}
                files[folder / CONTENT] = DatasetContent(store, digest)
            else:
                files |= {path: path for path in store.list_bundle_files(digest)}
    return {path.relative_to(home).as_posix(): file for path, file in files.items()}


def unpack_datasets(staged: Path) -> list[str]:
    """Make the originals in a restored home usable, and return their paths. Those that are not whole are deleted."""
    paths: list[Path] = []
    for store in map(DatasetStore, list_dataset_folders(staged)):
        for digest in store.list_bundle_digests():
            folder = store.get_bundle_folder(digest)
            if _unpack_version(store, digest):
                paths.append(folder)
            else:
                remove_folder(folder)
        paths[:0] = store.root.glob("parts/*/*")
    return [path.relative_to(staged).as_posix() for path in paths]


def _unpack_version(store: DatasetStore, digest: str) -> bool:
    """Return whether a version is whole. It may have been published or withdrawn in the middle of the backup."""
    folder = store.get_bundle_folder(digest)
    try:
        if (content := folder / CONTENT).exists():
            with content.open("rb") as stream:
                UnpackingStore(store.root, stream).ensure_tree(digest)
            content.unlink()
        if not (folder / PLACES).exists():
            return bool(store.list_bundle_files(digest))
        store.verify(digest)
    except Refusal:
        return False
    return True


@dataclass(slots=True)
class RunningJobsBackup:
    """The snapshots, their files by the names in a backup, and a sentence for each job that has none."""

    checkpoints: list[SavedCheckpoint] = field(default_factory=list)
    files: dict[str, Path] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)


def save_running_jobs(scratch: Path, progress: Callable[[str], None]) -> RunningJobsBackup:
    """Take the snapshots into a folder of the home. A job that fails does not hold up the others."""
    backup = RunningJobsBackup()
    for number, job in enumerate(_iter_local_jobs()):
        label = f"{job.deployment.name} of {job.owner}"
        progress(f"reading the results of the running job {label}")
        store, taken_at = ResultsStore(scratch / str(number)), timezone.now()
        try:
            snapshot = take_single_snapshot(job, store)
        except (Refusal, ExecutorError, OSError, EOFError, ValueError) as error:
            store.clean((), older_s=0)
            if list_running_attempts().filter(pk=job.pk, attempt=job.attempt).exists():
                backup.problems.append(f"the results of the running job {label} cannot be read: {error}")
            continue
        if not snapshot.bundle:
            continue
        place = ResultsStore.for_job(job).root.relative_to(settings.DMS_HOME.root)
        for path in store.list_bundle_files(snapshot.bundle):
            backup.files[(place / path.relative_to(store.root)).as_posix()] = path
        backup.checkpoints.append(
            SavedCheckpoint(
                allocation=job.pk,
                attempt=job.attempt,
                digest=snapshot.bundle,
                size_bytes=store.read_bundle(snapshot.bundle).size,
                places=list(snapshot.places),
                taken_at=taken_at.isoformat(),
            )
        )
    return backup


def _iter_local_jobs() -> Iterator[Allocation]:
    """Yield the jobs of the site's own people on this machine. It has copies of those that run on others."""
    jobs = list_running_attempts().filter(deployment__site="", spec__results__isnull=False)
    jobs = jobs.exclude(owner__kind__in=Identity.GUEST_KINDS)
    for job in jobs.select_related("deployment", "owner", "node__identity"):
        if job.node == local_node() and job.parsed_spec.results and job.abilities.copies_running_results:
            yield job


def adopt_saved_checkpoints(checkpoints: Iterable[SavedCheckpoint]) -> None:
    """Let the jobs of a restored site continue with their snapshots, unless their containers turn out to exist."""
    for checkpoint in checkpoints:
        attempt = list_running_attempts().filter(pk=checkpoint["allocation"], attempt=checkpoint["attempt"])
        if (job := attempt.first()) is None:
            continue  # it ended before the database was saved, which therefore has its final results
        record_results_copy(
            job,
            digest=checkpoint["digest"],
            size_bytes=checkpoint["size_bytes"],
            places=checkpoint["places"],
            taken_at=datetime.fromisoformat(checkpoint["taken_at"]),
        )
        # The results of earlier attempts are older than the snapshot. Those of this attempt would be newer.
        attempt.exclude(resume=None).update(checkpoint=checkpoint["digest"], results_since=job.attempt)
