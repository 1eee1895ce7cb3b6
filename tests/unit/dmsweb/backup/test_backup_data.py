"""A backup has the results and datasets that exist nowhere else, and they are usable afterwards."""

import io
import os
from pathlib import Path

import pytest
from django.conf import settings
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, ResultsVersion
from deployments.rules.states import Resume
from dmsweb.backup import archive
from dmsweb.backup.rows import (
    adopt_saved_checkpoints,
    collect_dataset_files,
    collect_uploaded_files,
    list_results_digests,
    unpack_datasets,
)
from dmsweb.backup.writer import link_files
from dmsweb.client.uploads.scan import scan_into_bundle
from tests.support.deployments import factories
from tests.support.results import store_results
from workers.datasets.store import DatasetStore
from workers.results.checkpoints import require_saved_version
from workers.results.store import ResultsStore

OWNER = "did:key:owner"


@pytest.fixture
def job(people) -> Allocation:
    task = factories.make_allocation(
        "task", results=["/out"], executor="docker", execution={"type": "docker", "image": "x"}
    )
    deployment = factories.submit_ensemble(
        people.node, people.identity("alice"), factories.make_ensemble({"train": task})
    )
    deployment_advance(deployment.pk)
    Allocation.objects.update(attempt=1, resume=Resume.FROM_CHECKPOINT)
    return deployment.allocations.get()


@pytest.mark.parametrize(
    ("status", "is_downloaded", "site", "is_saved"),
    [
        ("completed", False, "", True),
        ("completed", True, "", False),
        ("failed", True, "", True),
        ("completed", False, "did:key:guest", False),
    ],
)
def test_results_are_saved_unless_somebody_else_has_them_and_no_job_needs_them(
    job, tmp_path, status, is_downloaded, site, is_saved
):
    version = store_results(job, "/out", "0/model.pt=weights")
    Allocation.objects.update(status=status)
    Deployment.objects.update(site=site)
    ResultsVersion.objects.update(fetched_at=timezone.now() if is_downloaded else None)
    digests = list_results_digests(with_downloaded=False)
    link_files(collect_uploaded_files(settings.DMS_HOME.root, digests), tmp_path)
    restored = ResultsStore.for_owner(tmp_path, job.storage_owner_key)
    assert bool(restored.list_bundle_files(version.digest)) == is_saved


def test_restored_job_continues_with_its_snapshot_and_not_with_an_older_attempt(job):
    store_results(job, "/out", "0/model.pt=old")
    Allocation.objects.update(status="running", attempt=2)
    taken_at = timezone.now().isoformat()
    adopt_saved_checkpoints(
        archive.SavedCheckpoint(
            allocation=job.pk,
            attempt=attempt,
            digest=digest,
            size_bytes=3,
            places=["/out"],
            taken_at=taken_at,
        )
        for attempt, digest in ((2, "2" * 64), (1, "1" * 64))
    )
    job.refresh_from_db()
    assert (require_saved_version(job), job.checkpoint) == (None, "2" * 64)
    newer = store_results(job, "/out", "0/model.pt=its container was still there")
    assert require_saved_version(job) == newer


def describe_tree(tree: Path) -> dict[Path, object]:
    return {
        path.relative_to(tree): (
            path.lstat().st_mode,
            path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes(),
        )
        for path in tree.rglob("*")
    }


@pytest.fixture
def original(tmp_path: Path) -> Path:
    """The tree of a dataset in the home `old`."""
    source = tmp_path / "source"
    (source / "empty").mkdir(parents=True)
    (source / "large").write_bytes(os.urandom(1_200_000))
    (source / "line\nbreak").write_bytes(b"an unprintable name")
    (source / "nothing").touch(0o755)
    (source / "link").symlink_to("large")
    store = DatasetStore.for_originals(OWNER, tmp_path / "old")
    digest = scan_into_bundle(source, lambda digest, data: store.add(data)).digest
    store.commit_bundle(digest)
    return store.ensure_tree(digest)


def test_dataset_comes_back_from_an_archive_with_its_links_names_and_modes(db, original, tmp_path):
    files, packed, new = collect_dataset_files(tmp_path / "old"), io.BytesIO(), tmp_path / "new"
    manifest = archive.BackupManifest(format=archive.FORMAT, files=archive.compute_file_checksums(files))
    archive.write_backup_archive(packed, manifest, files)
    new.mkdir()
    archive.read_backup_archive(io.BytesIO(packed.getvalue()), new)
    place = original.relative_to(tmp_path / "old")
    assert place.parent.as_posix() in unpack_datasets(new)
    assert describe_tree(new / place) == describe_tree(original)
    assert DatasetStore.for_originals(OWNER, new).has_bundle(place.parent.name)


def test_dataset_that_was_being_deleted_during_the_backup_is_not_restored(db, original, tmp_path):
    (original / "large").unlink()
    unpack_datasets(tmp_path / "old")
    assert not DatasetStore.for_originals(OWNER, tmp_path / "old").has_bundle(original.parent.name)
