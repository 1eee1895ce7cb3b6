"""The site's storage: what is confirmed is there, an empty home reads it, and a move loses nothing."""

import os
import shutil
import socket
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.app_templates.folder import edit_template_folder, fetch_template_folder
from deployments.formats.bundle import FILES_VOLUME
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.versions import record_results
from dmsweb.backup.rows import list_storage_omissions, mark_rows_without_files
from dmsweb.client.uploads.scan import scan_into_bundle
from dmsweb.home import Home
from node.models import Node, SiteStorage, StoredFile
from node.storage.rules import StorageKind, StorageLocation, parse_storage_address
from node.storage.selectors import is_storage_in_use, list_stored_files, load_storage_location
from node.storage.services import configure_site_storage
from node.wake import suppress_wakeups
from node.workers.stopping import Interrupted
from tests.support.archives import make_archive
from tests.support.backups import S3_KEYS, serve_s3_bucket
from tests.support.results import build_version, pack_files, read_files
from tests.support.rows import create_deployment_row, create_instance_row
from workers.datasets.store import DatasetStore
from workers.logs.retention import enforce_log_retention, remove_deployment_folder
from workers.logs.source import AllocationLogs
from workers.logs.storage import RESULTS_ARCHIVE, store_log_pieces
from workers.results.remote import AllocationResults
from workers.results.store import ResultsStore
from workers.storage import objects
from workers.storage.access import FolderStorage
from workers.storage.maintenance import maintain_site_storage
from workers.tasks.storage import convert_results
from workers.uploads.store import BundleStore, MissingChunkError
from workers.uploads.trees import ensure_bundle_tree
from workers.volumes.folders import set_volume_folder_aside

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
OWNER = "did:key:owner"
LARGE = os.urandom(1_500_000)
KEYS = dict(zip(("access_key", "secret_key"), S3_KEYS.values(), strict=True))


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings) -> Iterator[Path]:
    own = Home(tmp_path / "home")
    own.create()
    settings.DMS_HOME = own
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 0)
    with suppress_wakeups():
        yield own.root


@pytest.fixture
def share(tmp_path: Path) -> Path:
    (tmp_path / "share").mkdir()
    return tmp_path / "share"


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_s3_bucket(tmp_path_factory.mktemp("s3")) as address:
        yield address


@pytest.fixture(params=["folder", "s3"])
def address(request: pytest.FixtureRequest, share: Path) -> str:
    return str(share if request.param == "folder" else request.getfixturevalue("bucket"))


def move(address: object, *, abandon: bool = False) -> None:
    configure_site_storage(str(address), **KEYS, abandon=abandon)
    maintain_site_storage()
    assert list(SiteStorage.objects.exclude(fault="").values_list("fault")) == []
    assert not load_storage_location().moving


def uploads() -> BundleStore:
    return BundleStore.for_owner(settings.DMS_HOME.root, OWNER)


def upload(store: BundleStore, content: bytes = LARGE) -> str:
    folder = settings.DMS_HOME.root.with_name("source")
    folder.mkdir(exist_ok=True)
    (folder / "file").write_bytes(content)
    return store.commit_bundle(
        scan_into_bundle(folder, lambda _, data: store.add_all([data]), dated=False).digest
    ).digest


def mounted(digest: str) -> bytes:
    assert uploads().has_bundle(digest)
    return (ensure_bundle_tree(uploads(), digest) / "file").read_bytes()


def empty(home: Path) -> None:
    for name in ("work", "templates"):
        shutil.rmtree(home / name, ignore_errors=True)


def objects_in(share: Path) -> list[str]:
    return [path.name for path in share.rglob("*") if path.is_file() and path.name != "in-use"]


def ended_task(results: bytes = b"results") -> Allocation:
    owner = Identity.objects.create(did=OWNER, name="owner")
    node = Node.objects.create(identity=Identity.objects.create(did="did:key:node", name="node"), name="here")
    deployment = create_deployment_row(
        "d" * 64, owner=owner, orchestrator=node, status="Completed", deadline_at=timezone.now()
    )
    row = create_instance_row(deployment, node, status=Allocation.Status.COMPLETED, attempt=1)
    store_log_pieces(row, 1, [[(time.time_ns(), 1, b"hello\n")]])
    digest, size = build_version(ResultsStore.for_job(row), ["/out"], pack_files(model=results))
    record_results(row, AttemptResults(size, ("/out",), paths=("/out",)), digest)
    return row


def read_results(row: Allocation) -> bytes | None:
    reader = AllocationResults().open(row)
    return read_files(reader)["/out/model"] if reader else None


def log_of(row: Allocation) -> bytes:
    return b"".join(AllocationLogs().read(row.pk, LogQuery()))


def test_site_without_external_storage_makes_no_storage_queries(django_assert_num_queries) -> None:
    assert not is_storage_in_use()
    with django_assert_num_queries(0):
        assert mounted(upload(uploads())) == LARGE
        uploads().clean((), 0)
        fetch_template_folder()
    assert load_storage_location() == StorageLocation(StorageKind.HOME)


def test_empty_home_can_read_everything_after_a_move_to_external_storage(home: Path, address: str) -> None:
    before, task = upload(uploads()), ended_task(LARGE * 7)
    with edit_template_folder() as own:
        (own / "apps").mkdir(parents=True)
        (own / "apps" / "ä b.yaml").write_text("services: {}")
    configure_site_storage(address, **KEYS)
    assert load_storage_location().moving
    during = upload(uploads(), b"during")
    move(address)
    dataset = upload(DatasetStore.for_originals(OWNER))
    assert objects.reconcile_stored_objects(SiteStorage.objects.get()) == 0
    empty(home)
    assert (mounted(before), mounted(during), log_of(task)) == (LARGE, b"during", b"hello\n")
    assert DatasetStore.for_originals(OWNER).has_bundle(dataset)
    assert (DatasetStore.for_originals(OWNER).ensure_tree(dataset) / "file").read_bytes() == LARGE
    assert read_results(task) == LARGE * 7
    assert (fetch_template_folder() / "apps" / "ä b.yaml").read_text() == "services: {}"


def test_storage_can_be_moved_again_and_back_from_an_empty_home(home: Path, share: Path, bucket: str) -> None:
    digest, task = upload(uploads()), ended_task(LARGE)
    (home / "templates").mkdir()
    (home / "templates" / "own.yaml").write_text("mine")
    move(share)
    empty(home)
    move(bucket)
    assert list(share.iterdir()) == []
    empty(home)
    move("home")
    assert not is_storage_in_use() and not StoredFile.objects.exists()
    assert (mounted(digest), log_of(task)) == (LARGE, b"hello\n")
    assert read_results(task) == LARGE
    assert (home / "templates" / "own.yaml").read_text() == "mine"


@pytest.mark.parametrize("writes", [0, 1, 2, 3])
def test_storage_move_resumes_after_a_kill(home: Path, share: Path, monkeypatch, writes: int) -> None:
    digest, task = upload(uploads()), ended_task()
    configure_site_storage(str(share))
    real, left = objects.run_storage_operations, iter(range(writes + 1))

    def killed(*args, **options) -> None:
        real(*args, **options)
        if next(left, None) is None:
            raise Interrupted

    with monkeypatch.context() as patch, pytest.raises(Interrupted):
        patch.setattr(objects, "run_storage_operations", killed)
        maintain_site_storage()
    assert load_storage_location().moving
    monkeypatch.setitem(NUMBERS.__dict__, "storage_write_max_s", 0)
    maintain_site_storage()
    empty(home)
    assert not load_storage_location().moving and (mounted(digest), log_of(task)) == (LARGE, b"hello\n")
    assert len(objects_in(share)) == list_stored_files().count()


def test_unmounted_storage_folder_refuses_uploads(share: Path) -> None:
    move(share)
    share.rename(share.with_name("away"))
    share.mkdir()
    with pytest.raises(Refusal, match="may not be mounted") as refused:
        upload(uploads())
    assert refused.value.status == 503 and list(share.iterdir()) == []
    # The home has the chunks by now, so the client sends none.
    digest = scan_into_bundle(
        share.with_name("source"), lambda _, data: uploads().add(data), dated=False
    ).digest
    with pytest.raises(Refusal, match="may not be mounted"):
        uploads().commit_bundle(digest)
    assert not uploads().has_bundle(digest)


def test_hanging_storage_folder_times_out(share: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    move(share)
    os.mkfifo(pipe := share / "pipe")
    monkeypatch.setitem(NUMBERS.__dict__, "storage_answer_s", 0.3)
    monkeypatch.setattr(FolderStorage, "exists", lambda *_: pipe.read_bytes())
    with pytest.raises(Refusal, match="does not answer"):
        upload(uploads())
    pipe.write_bytes(b"")


def test_unresponsive_storage_server_is_refused_after_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "storage_answer_s", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(Refusal, match="does not answer"):
        configure_site_storage(f"s3:http://127.0.0.1:{silent.getsockname()[1]}/bucket", **KEYS)
    assert load_storage_location() == StorageLocation(StorageKind.HOME)


def test_s3_storage_uses_only_the_configured_credentials(
    bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in S3_KEYS.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(Refusal, match="needs an access key"):
        configure_site_storage(bucket)
    with pytest.raises(Refusal, match="SignatureDoesNotMatch"):
        configure_site_storage(bucket, access_key=KEYS["access_key"], secret_key="wrong")
    with pytest.raises(Refusal, match="the bucket does not exist"):
        configure_site_storage(bucket.replace("/backups/", "/other/"), **KEYS)
    with socket.create_server(("127.0.0.1", 0)) as other:
        for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_METADATA_ENDPOINT"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{other.getsockname()[1]}")
        monkeypatch.setenv("AWS_SESSION_TOKEN", "of another account")
        move(bucket)
    assert KEYS["secret_key"].encode() not in bytes(SiteStorage.objects.get().sealed)


def test_deleted_bundles_are_removed_from_the_storage(home: Path, share: Path) -> None:
    move(share)
    used, unused = upload(uploads()), upload(uploads(), b"unused")
    empty(home)
    uploads().clean({used}, 3600)
    assert uploads().has_bundle(unused)
    uploads().clean({used}, 0)
    maintain_site_storage()
    empty(home)
    assert mounted(used) == LARGE and not uploads().has_bundle(unused)
    assert len(objects_in(share)) == len(uploads().list_bundle_files(used))
    set_volume_folder_aside(home, uploads().root.parent.name, FILES_VOLUME, ".deleted-1")
    maintain_site_storage()
    assert objects_in(share) == [] and not uploads().has_bundle(used)


@pytest.mark.parametrize("why", ["old", "deleted"])
def test_deleted_logs_are_removed_from_the_storage(home: Path, share: Path, why: str) -> None:
    task = ended_task()
    move(share)
    empty(home)
    enforce_log_retention(timezone.now())
    assert next(share.rglob("log.tar.*"))
    if why == "old":
        enforce_log_retention(timezone.now() + timedelta(seconds=NUMBERS.log_kept_s + 60))
    else:
        remove_deployment_folder(task.deployment_id)
    maintain_site_storage()
    assert not list(share.rglob("log.tar.*")) and read_results(task) == b"results"


def test_outdated_home_does_not_restore_removed_templates(home: Path, share: Path) -> None:
    move(share)
    with edit_template_folder() as own:
        own.mkdir()
        for name in ("kept.yaml", "removed.yaml"):
            (own / name).write_text(name)
    shutil.copytree(own, away := home.with_name("away"))
    with edit_template_folder():
        (own / "removed.yaml").unlink()
    shutil.rmtree(own)
    away.rename(own)
    with edit_template_folder():
        assert [path.name for path in own.glob("*.yaml")] == ["kept.yaml"]
    assert list_stored_files().exclude(digest="").count() == 1


def test_owner_limit_is_enforced_in_an_empty_home(home: Path, share: Path, monkeypatch) -> None:
    move(share)
    upload(uploads())
    empty(home)
    monkeypatch.setitem(NUMBERS.__dict__, "files_of_owner_max_bytes", len(LARGE) + 1000)
    with pytest.raises(Refusal, match="your files on this site"):
        uploads().add_all([b"x" * 2000])


def test_image_can_be_shared_site_wide_from_an_empty_home(home: Path, share: Path) -> None:
    move(share)
    digest, of_site = upload(uploads()), BundleStore.for_owner(home, "did:key:site")
    empty(home)
    uploads().commit_bundle(digest)
    of_site.import_bundle(uploads().root, digest)
    set_volume_folder_aside(home, uploads().root.parent.name, FILES_VOLUME, ".deleted-1")
    maintain_site_storage()
    empty(home)
    assert of_site.has_bundle(digest) and (ensure_bundle_tree(of_site, digest) / "file").read_bytes() == LARGE


def test_large_archive_in_the_storage_is_awaited_while_a_worker_converts_it(home, share, monkeypatch) -> None:
    task = ended_task()
    task.results_versions.update(digest="")
    move(share)
    name = f"{task}/attempt-1/{RESULTS_ARCHIVE}"
    upload = objects.ObjectUpload(name, make_archive("out/model=of 0.6"), time.time_ns())
    objects.upload_objects(f"deployments/{task.deployment_id}", [upload])
    empty(home)
    monkeypatch.setitem(NUMBERS.__dict__, "storage_inline_max_bytes", 1)
    assert AllocationResults().awaited(task)
    convert_results(task.deployment_id)
    empty(home)
    assert not AllocationResults().awaited(task)
    assert read_results(task) == b"of 0.6"


def test_a_damaged_chunk_is_asked_for_again(home: Path, share: Path) -> None:
    move(share)
    (chunk,) = uploads().add_all([b"sound"])
    empty(home)
    assert uploads().list_missing_chunks([chunk]) == []
    next(share.rglob(f"{chunk}.*")).write_bytes(b"wrong")
    with pytest.raises(MissingChunkError):
        uploads().read(chunk)
    assert uploads().list_missing_chunks([chunk]) == [chunk]


def test_unreachable_storage_blocks_a_move_until_it_is_abandoned(home: Path, share: Path) -> None:
    move(share)
    lost = upload(uploads(), b"lost")
    empty(home)
    cached = upload(uploads())
    shutil.rmtree(share)
    (other := share.with_name("other")).mkdir()
    configure_site_storage(str(other))
    maintain_site_storage()
    assert load_storage_location().moving and str(share) in SiteStorage.objects.get(current=True).fault
    move(other, abandon=True)
    empty(home)
    assert mounted(cached) == LARGE and not uploads().has_bundle(lost)


def test_backup_and_restore_report_files_held_by_external_storage(home: Path, share: Path) -> None:
    assert list_storage_omissions() == []
    task = ended_task()
    move(share)
    assert str(share) in list_storage_omissions()[0]["what"]
    empty(home)
    next(share.rglob(f"bundles/{task.results_versions.get().digest}.*")).unlink()
    (lacking,) = mark_rows_without_files([home], logs=False)
    assert lacking["what"] == f"1 file that the storage {share} no longer has"
    assert log_of(task) == b"hello\n" and read_results(task) is None


@pytest.mark.parametrize("text", ["", "share", "sftp://a@b/c", "s3:http://key:secret@b/c", "s3:b/c/../d"])
def test_unsupported_storage_addresses_are_refused(text: str) -> None:
    with pytest.raises(Refusal, match="not the address of a storage"):
        parse_storage_address(text)


def test_storage_folder_inside_the_home_or_without_a_parent_is_refused(home: Path) -> None:
    for folder in (home / "work", home.with_name("missing")):
        with pytest.raises(Refusal, match=r"in the site's home|No such file"):
            configure_site_storage(str(folder))
        assert load_storage_location() == StorageLocation(StorageKind.HOME)
