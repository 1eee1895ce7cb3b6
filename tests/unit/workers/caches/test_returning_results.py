"""Downloaded results are in the next upload. Nobody reads, sends or stores them again, unless they are lost."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil
import pytest

from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE, FOLDER, ROOT, SMALL_BYTES, BundleEntry
from dmsweb.client.selection.upload import UploadOptions, select_upload
from dmsweb.client.uploads import downloaded_hashes
from dmsweb.client.uploads.downloaded_hashes import DownloadedHashes
from dmsweb.client.uploads.upload import upload_or_fetch_folder
from tests.support.results import build_version, pack_files
from tests.support.storage.file_store import FakeStoreNode, read_files
from tests.support.storage.upload_site import Played
from workers.caches.results import UPLOADS_AWAITED, ResultsCache, StoreWithCachedResults
from workers.results.store import ResultsStore
from workers.uploads.fetcher import BundleFetcher
from workers.uploads.small_files import iter_rebuilt_chunks
from workers.volumes.bundle_builder import store_folder_bundle

pytestmark = pytest.mark.ci
RESULTS = {
    "a": os.urandom(SMALL_BYTES),
    "c": os.urandom(SMALL_BYTES),
    "model": os.urandom(8 * BUNDLE_CHUNK_BYTES),
}
OWN = {"b": b"between the small results", "train.py": b"pass"}
LIST_BYTES = 5_000


class Laptop:
    """A project into which the results of a job have been downloaded, and the site that has them."""

    def __init__(self, top: Path) -> None:
        self.folder, store = top / "project", ResultsStore(top / "site")
        self.site: Any = Played(store)
        self.version, _ = build_version(store, ["/work"], pack_files(**RESULTS))
        store.mark_transient(self.version)
        self.folder.mkdir()
        for name, content in (RESULTS | OWN).items():
            (self.folder / name).write_bytes(content)
            os.utime(self.folder / name, (5, 5))
        with closing(DownloadedHashes(self.site.home)) as hashes:
            hashes.record(self._iter_results())

    def _iter_results(self) -> Iterator[downloaded_hashes.CheckedFile]:
        for entry in self.site.store.read_entries(self.version):
            if entry.path.startswith(b"0/"):
                place = bytes(self.folder) + entry.path[1:]
                yield place, os.lstat(place), replace(entry, modified="5")

    def upload(self) -> tuple[str, int]:
        """Return the digest, and the bytes that were sent."""
        self.site.bodies.clear()
        digest, _ = upload_or_fetch_folder(self.site, select_upload(self.site, self.folder, UploadOptions()))
        assert read_files(self.site.store, digest) == {
            file.name: file.read_bytes() for file in self.folder.iterdir()
        }
        return digest, sum(map(len, self.site.bodies))


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Laptop:
    monkeypatch.setattr(downloaded_hashes, "has_reliable_change_times", lambda place, device: True)
    return Laptop(tmp_path)


def test_upload_sends_no_result_and_reads_no_large_one(laptop: Laptop) -> None:
    upload = select_upload(laptop.site, laptop.folder, UploadOptions())
    read_before = psutil.Process().io_counters().read_chars
    upload_or_fetch_folder(laptop.site, upload)
    assert psutil.Process().io_counters().read_chars - read_before < len(RESULTS["model"])
    assert sum(map(len, laptop.site.bodies)) < LIST_BYTES and laptop.site.calls == ["missing", "complete"]

    (laptop.folder / "b").write_text("edited")
    assert laptop.upload()[1] < LIST_BYTES


@pytest.mark.parametrize("name", ["a", "model"])
def test_result_that_is_edited_with_its_size_and_time_is_sent(laptop: Laptop, name: str) -> None:
    (laptop.folder / name).write_bytes(os.urandom(len(RESULTS[name])))
    os.utime(laptop.folder / name, (5, 5))
    assert 0 < laptop.upload()[1] - len(RESULTS[name]) < LIST_BYTES


def test_results_that_the_site_has_deleted_are_sent(laptop: Laptop) -> None:
    shutil.rmtree(laptop.site.store.root)
    assert laptop.upload()[1] > sum(map(len, RESULTS.values()))


def test_damaged_record_of_downloads_only_costs_time(laptop: Laptop) -> None:
    laptop.site.home.path("hashes", downloaded_hashes.FILE).write_bytes(b"damaged" * 1000)
    assert laptop.upload()[1] < len(RESULTS["model"])


def test_first_response_to_a_lender_has_no_results(laptop: Laptop) -> None:
    (laptop.folder / "model").unlink()
    store, (digest, _) = laptop.site.store, laptop.upload()
    predicted = b"".join(map(store.read, store.predict_missing_chunks(digest, "did:key:lender")))
    assert OWN["b"] in predicted and len(predicted) < LIST_BYTES


def test_cache_keeps_results_while_uploads_have_them(laptop: Laptop, tmp_path: Path) -> None:
    files = ResultsStore(tmp_path / "lender" / ".files")
    cache = ResultsCache.beside(files)
    version, _ = build_version(files, ["/work"], pack_files(**RESULTS))
    cache.keep_versions(files, [version])
    shutil.rmtree(files.root)

    def fetch_edits() -> None:
        for _ in range(UPLOADS_AWAITED + 1):
            (laptop.folder / "train.py").write_bytes(os.urandom(8))
            store, (digest, _) = StoreWithCachedResults(files.root), laptop.upload()
            source = FakeStoreNode(laptop.site.store)
            BundleFetcher(store, digest, source, lambda text: None, lambda: False).fetch_missing(None)
            store.commit_bundle(digest)
            assert read_files(store, digest) == read_files(laptop.site.store, digest)
            assert sum(len(laptop.site.store.read(chunk)) for chunk in source.asked) < LIST_BYTES
            cache.drop_unused(files)

    fetch_edits()
    assert files.size < len(RESULTS["model"]) <= cache.size
    (laptop.folder / "model").unlink()
    fetch_edits()
    assert cache.size < len(RESULTS["model"])


def test_false_list_cannot_make_a_store_join_large_files_in_memory(tmp_path: Path) -> None:
    store, top, shared = ResultsStore(tmp_path), BundleEntry(ROOT, FOLDER, 0o755), "0" * 64
    chunk = store.add(bytes(BUNDLE_CHUNK_BYTES))
    large = BundleEntry(b"large", FILE, 0o644, 4 * BUNDLE_CHUNK_BYTES, (chunk,) * 4)
    store.commit_bundle(store_folder_bundle(store, [top, large]).digest)
    small = [BundleEntry(b"%d" % at, FILE, 0o644, 1, (chunk,), within=(shared, at)) for at in range(3)]
    digest = store_folder_bundle(store, [top, *small]).digest

    assert sum(map(len, iter_rebuilt_chunks(store, digest, {shared}, [store]))) <= BUNDLE_CHUNK_BYTES
