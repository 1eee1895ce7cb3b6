"""Versions of results: what is read is what was written, also after the conversion of an earlier release's archive."""

import io
import os
import random
import shutil
import tarfile

import pytest

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.formats.archives import build_entry_header, set_entry_mtime
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    SMALL_BYTES,
    BundleEntry,
    InvalidBundleError,
)
from deployments.models import ResultsVersion
from deployments.results.reader import ResultsReader
from deployments.results.rules.restore_order import BATCHES_MAX, split_by_change_order
from tests.support.archives import make_archive
from tests.support.deployments import factories
from tests.support.results import build_version, pack_files, read_files
from workers.logs.storage import RESULTS_ARCHIVE, get_attempt_folder, get_logs_root
from workers.results import conversion
from workers.results.remote import AllocationResults
from workers.results.store import ResultsStore
from workers.volumes.bundle_builder import store_folder_bundle

pytestmark = pytest.mark.ci


def store_version(folder, archive, **places):
    store = ResultsStore(folder / "store")
    digest, _ = build_version(store, list(places), archive)
    return ResultsReader(
        store, ResultsVersion(digest=digest, paths=list(places), places=list(places.values()))
    )


@pytest.mark.parametrize("seed", range(3))
def test_archive_has_the_stored_files_from_any_offset(tmp_path, seed):
    rng = random.Random(seed)
    sizes = [0, 1, 511, 512, SMALL_BYTES, SMALL_BYTES + 1, BUNDLE_CHUNK_BYTES, BUNDLE_CHUNK_BYTES + 1]
    files = {f"{'ü' * rng.randrange(90)}{number}": rng.randbytes(rng.choice(sizes)) for number in range(20)}
    reader = store_version(tmp_path, pack_files(**files), out="/work/out")
    whole = b"".join(reader.pack(b"", b""))
    with tarfile.open(fileobj=io.BytesIO(whole)) as tar:
        assert {info.name[9:]: tar.extractfile(info).read() for info in tar if info.isreg()} == files
    assert reader.measure_archive(b"", b"") == len(whole)
    for offset in (*rng.sample(range(len(whole)), 10), len(whole) - 5, len(whole)):
        assert b"".join(reader.pack(b"", b"", offset)) == whole[offset:]


@pytest.mark.parametrize("name", ["a", "n" * 100, "n" * 101, "ü"])
@pytest.mark.parametrize(
    ("size", "uid", "time"),
    [
        (0, 0, "0"),
        (8**11 - 1, 8**7 - 1, "1700000000"),
        (8**11, 0, "1"),
        (1, 8**7, "1"),
        (1, 0, "1.5"),
        (1, 0, "9" * 10),
    ],
)
def test_header_of_a_file_is_that_of_tarfile(name, size, uid, time):
    info = tarfile.TarInfo(name)
    info.mode, info.size, info.uid, info.gid = 0o640, size, uid, 7
    set_entry_mtime(info, time)
    header = build_entry_header(BundleEntry(b"a", FILE, 0o640, size), name.encode(), (uid, 7), time)
    assert header == info.tobuf(tarfile.PAX_FORMAT)


def test_entries_are_sorted_name_by_name(tmp_path):
    reader = store_version(tmp_path, make_archive("0/a/z=1", "0/a b=2", "0/a.txt=3").read(), out="/out")
    assert [entry.path for entry in reader.iter_entries(b"out")] == [b".", b"a", b"a/z", b"a b", b"a.txt"]


def test_many_small_files_share_chunks_and_a_new_one_changes_few(tmp_path):
    files = {f"{number}.png": b"%d" % number for number in range(2_000)}
    store = store_version(tmp_path, pack_files(**files), out="/out").store
    before = set(store.root.glob("parts/*/*"))
    store_version(tmp_path, pack_files(**files, **{"1000a.png": b"new"}), out="/out")
    assert len(before) < 60
    assert len(set(store.root.glob("parts/*/*")) - before) <= 4


def test_links_into_the_results_are_relative_and_followed_by_name(tmp_path):
    entries = (
        "0/v2/model=weights",
        "0/best>/work/out/v2",
        "0/log>/tmp/log",
        "0/loop>loop",
        "0/up>../logs/a",
        "1/a=1",
    )
    reader = store_version(tmp_path, make_archive(*entries).read(), out="/work/out", logs="/work/logs")
    links = {entry.path: entry.to for entry in reader.iter_entries(b"work/out") if entry.to}
    assert links == {b"best": b"v2", b"log": b"/tmp/log", b"loop": b"loop", b"up": b"../logs/a"}
    assert (reader.resolve("out/best/model"), reader.resolve("/work/out/up")) == (
        b"work/out/v2/model",
        b"work/logs/a",
    )
    for path in ("out/log", "out/loop", "/work/ou"):
        with pytest.raises(Refusal, match="the results have no"):
            reader.resolve(path)


def test_place_behind_a_link_of_another_place_is_not_served(tmp_path):
    archive = make_archive("0/way>/etc", "1/passwd=planted").read()
    assert read_files(store_version(tmp_path, archive, out="/out", way="/out/way")) == {}


def test_false_size_in_a_list_does_not_delete_the_chunk_of_another_version(tmp_path):
    weights = os.urandom(BUNDLE_CHUNK_BYTES)
    reader = store_version(tmp_path, pack_files(weights=weights), out="/out")
    entries = [
        BundleEntry(b".", "folder", 0o755),
        BundleEntry(b"0", FILE, 0o644, 1, (reader.store.add(weights),)),
    ]
    with pytest.raises(InvalidBundleError, match="another size"):
        reader.store.commit_bundle(store_folder_bundle(reader.store, entries).digest)
    assert read_files(reader) == {"/out/weights": weights}


def test_restored_files_come_oldest_first_in_a_bounded_number_of_archives():
    times = random.Random(1).sample(range(1_000), 300)
    entries = [BundleEntry(b"%d.%d" % (time, time % 50), FILE, modified=str(time)) for time in times]
    batches = split_by_change_order(entries)
    assert [int(entry.modified) for batch in batches for entry in batch] == sorted(times)
    assert len(batches) <= BATCHES_MAX


@pytest.fixture
def job(db):
    """A job whose archive of release 0.6 has not been converted."""
    task = factories.make_allocation(results=["out", "model.pt"])
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble({"one": task})
    )
    deployment_advance(deployment.pk)
    deployment.instances.update(attempt=1)
    job = deployment.allocations.get()
    (folder := get_attempt_folder(job, 1)).mkdir(parents=True)
    entries = (
        "app/out/",
        "app/out/a=1",
        "app/out/b+app/out/a",
        "app/model.pt=2",
        "../up=3",
        "app/out/null:c",
    )
    (folder / RESULTS_ARCHIVE).write_bytes(make_archive(*entries).read())
    yield job
    shutil.rmtree(get_logs_root() / deployment.pk)


@pytest.mark.parametrize("has_row", [True, False])
def test_archive_is_converted_when_it_is_first_read(job, has_row):
    if has_row:
        job.results_versions.create(
            attempt=1,
            is_final=True,
            size_bytes=0,
            paths=["out", "model.pt"],
            places=["/app/out", "/app/model.pt"],
        )
    reader = AllocationResults().open(job)
    assert read_files(reader) == {"/app/out/a": b"1", "/app/out/b": b"1", "/app/model.pt": b"2"}
    assert job.results_versions.get().place_by_path == {"out": "/app/out", "model.pt": "/app/model.pt"}
    assert job.deployment_id not in conversion.list_unconverted_deployments()


@pytest.mark.parametrize(
    ("owner", "step"),
    [(ResultsStore, "commit_bundle"), (ResultsVersion, "save"), (conversion.Path, "unlink")],
)
def test_conversion_that_is_killed_loses_nothing(job, monkeypatch, owner, step):
    def die(*arguments, **options):
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(owner, step, die)
        conversion.convert_deployment_archives(job.deployment_id)
    assert job.deployment_id in conversion.list_unconverted_deployments()
    conversion.convert_deployment_archives(job.deployment_id)
    assert len(read_files(AllocationResults().open(job))) == 3
    assert job.results_versions.count() == 1


def test_small_version_is_flushed_without_the_rest_of_its_disk(tmp_path, monkeypatch):
    reader, flushed = store_version(tmp_path, pack_files(model=b"weights"), out="/work/out"), set()
    monkeypatch.setattr(os, "fsync", lambda handle: flushed.add(os.fstat(handle).st_ino))
    monkeypatch.setattr(ResultsStore, "_schedule_measurement", lambda store: None)

    reader.store.make_durable(reader.version.digest)

    files = reader.store.list_bundle_files(reader.version.digest)
    assert files and {path.stat().st_ino for file in files for path in (file, file.parent)} <= flushed
