"""The store of uploaded files: what is damaged is found, what nobody uses goes, and files come out as they went in."""

import io
import os
import stat
import subprocess
import tarfile
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import iter_chunk_sizes
from node.volumes.person_keys import build_keeper_id
from tests.support.storage.file_store import FakeStoreNode, upload_folder
from workers.executors.order import ContainerView
from workers.uploads.inputs import fetch_bundle_and_run
from workers.uploads.store import BundleStore, MissingChunkError
from workers.uploads.trees import ensure_bundle_tree, stream_bundle_archive

LARGE = bytes(range(256)) * 4_000


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    top = tmp_path / "top"
    (top / "empty").mkdir(parents=True)
    (top / "sub").mkdir(mode=0o700)
    (top / "sub" / "large").write_bytes(LARGE)
    (top / "sub" / "small").write_text("small")
    (top / "sub" / "tiny").write_text("tiny")
    (top / "run\nme ë").write_text("#!/bin/sh\n")
    (top / "run\nme ë").chmod(0o750)
    Path(os.fsdecode(os.fsencode(top) + b"/\xff")).write_text("x")
    (top / "link").symlink_to("sub/large")
    return top


def test_folder_round_trips_through_the_store(tmp_path: Path, folder: Path) -> None:
    store = BundleStore(tmp_path / "store")
    digest = upload_folder(store, folder)
    assert store.commit_bundle(digest).entries == 9
    tree = ensure_bundle_tree(store, digest)
    assert (tree / "sub" / "large").read_bytes() == LARGE == (tree / "link").read_bytes()
    assert {path.name for path in tree.iterdir()} == {path.name for path in folder.iterdir()}
    assert (tree / "sub" / "small").read_text() + (tree / "sub" / "tiny").read_text() == "smalltiny"
    assert (tree / "empty").is_dir() and str((tree / "link").readlink()) == "sub/large"
    # Whoever a container runs as can read them.
    assert stat.S_IMODE((tree / "run\nme ë").stat().st_mode) == 0o755
    assert stat.S_IMODE((tree / "sub").stat().st_mode) == 0o755
    assert ensure_bundle_tree(store, digest) == tree

    with tarfile.open(
        fileobj=io.BytesIO(
            b"".join(stream_bundle_archive(store, digest, "/etc/app/", ContainerView((7, 8), {}.get)))
        )
    ) as tar:
        found = {info.name: info for info in tar}
        assert tar.extractfile("etc/app/sub/large").read() == LARGE  # type: ignore[union-attr]
    assert found["etc/app/link"].linkname == "sub/large"
    private, public = found["etc/app/run\nme ë"], found["etc/app/empty"]
    assert (private.mode, private.uid, private.gid) == (0o750, 7, 8)
    assert (public.uid, public.gid) == (0, 0)
    # The folder in which a command works is its own.
    own = b"".join(stream_bundle_archive(store, digest, "/work", ContainerView((7, 8), {}.get), own=True))
    with tarfile.open(fileobj=io.BytesIO(own)) as tar:
        assert {(info.uid, info.gid) for info in tar} == {(7, 8)}


def test_a_single_file_is_mounted_as_a_file(tmp_path: Path, folder: Path) -> None:
    store = BundleStore(tmp_path / "store")
    digest = upload_folder(store, folder / "sub" / "large")
    store.commit_bundle(digest)
    assert ensure_bundle_tree(store, digest).read_bytes() == LARGE
    with tarfile.open(
        fileobj=io.BytesIO(
            b"".join(stream_bundle_archive(store, digest, "/model.bin", ContainerView((0, 0), {}.get)))
        )
    ) as tar:
        assert tar.getnames() == ["model.bin"]


def test_damaged_chunk_is_detected_and_fetched_again(tmp_path: Path, folder: Path) -> None:
    there, here = BundleStore(tmp_path / "there"), BundleStore(tmp_path / "here")
    digest = upload_folder(there, folder)
    source = FakeStoreNode(there)
    fetch_bundle_and_run(here, digest, source, lambda: here.verify(digest))
    assert len(source.asked) == len(set(source.asked)) == len(list((tmp_path / "here").glob("parts/*/*")))

    damaged = max((tmp_path / "here").glob("parts/*/*"), key=lambda path: path.stat().st_size)
    damaged.write_bytes(damaged.read_bytes()[:-1] + b"!")
    source.asked.clear()
    fetch_bundle_and_run(here, digest, source, lambda: here.verify(digest))
    assert source.asked == [damaged.name]

    damaged.write_bytes(b"")
    with pytest.raises(MissingChunkError, match="missing or damaged"):
        fetch_bundle_and_run(here, digest, None, lambda: here.verify(digest))


def test_concurrent_starts_fetch_a_bundle_once(tmp_path: Path, folder: Path) -> None:
    there, here = BundleStore(tmp_path / "there"), BundleStore(tmp_path / "here")
    digest, waits = upload_folder(there, folder), threading.Event()

    class Slow(FakeStoreNode):
        def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
            assert waits.wait(10), "the second start does not wait for the first"
            return super().fetch(digest, groups)

    def say(text: str) -> None:
        if text.startswith("waiting"):
            waits.set()

    source = Slow(there)
    with ThreadPoolExecutor() as pool:
        list(
            pool.map(
                lambda _: fetch_bundle_and_run(
                    here, digest, source, partial(here.verify, digest), report=say
                ),
                range(2),
            )
        )
    assert len(source.asked) == len(set(source.asked)) > 0


def test_chunk_consumed_by_another_version_during_a_fetch_is_fetched_again(
    tmp_path: Path, folder: Path
) -> None:
    there, here = BundleStore(tmp_path / "there"), BundleStore(tmp_path / "here")
    digest, rounds = upload_folder(there, folder), []

    class Taking(FakeStoreNode):
        def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
            yield from super().fetch(digest, groups)
            if len(rounds) == 1:
                here._get_chunk_path(shared).unlink()

    shared = here.add(there.read(next(iter_chunk_sizes(there.read_entries(digest)))[0]))
    fetch_bundle_and_run(here, digest, Taking(there), partial(here.verify, digest), report=rounds.append)
    assert len(rounds) == 2


def test_a_node_keeps_only_the_tree_of_what_it_fetched(tmp_path: Path, folder: Path) -> None:
    store = BundleStore(tmp_path / "store")
    whole, part = upload_folder(store, folder), upload_folder(store, folder / "sub")
    for digest in (whole, part):
        store.commit_bundle(digest)
    ensure_bundle_tree(store, whole)
    store.drop_chunks(whole)
    store.verify(part)
    with pytest.raises(MissingChunkError):
        store.verify(whole)
    assert ensure_bundle_tree(store, whole).is_dir() and store.has_bundle(whole)


def test_files_keep_their_times_in_a_tree_and_in_an_archive(tmp_path: Path, folder: Path) -> None:
    for number, path in enumerate([folder, *folder.rglob("*")]):
        os.utime(path, ns=(0, 10**18 + number * 700_000_001), follow_symlinks=False)
    store = BundleStore(tmp_path / "store")
    digest = upload_folder(store, folder)
    store.commit_bundle(digest)
    data = b"".join(stream_bundle_archive(store, digest, "/copy", ContainerView((0, 0), lambda path: None)))
    subprocess.run(["tar", "x", "-C", tmp_path], input=data, check=True)

    def times(top: Path) -> dict[Path, int]:
        return {path.relative_to(top): path.lstat().st_mtime_ns for path in [top, *top.rglob("*")]}

    assert times(ensure_bundle_tree(store, digest)) == times(folder) == times(tmp_path / "copy")


def test_changed_mtime_does_not_refetch_content_of_an_existing_tree(tmp_path: Path, folder: Path) -> None:
    there, here = BundleStore(tmp_path / "there"), BundleStore(tmp_path / "here")
    source = FakeStoreNode(there)
    for time in (1, 2):
        os.utime(folder / "sub" / "large", (time, time))
        digest = upload_folder(there, folder)
        source.asked.clear()
        tree = fetch_bundle_and_run(here, digest, source, partial(ensure_bundle_tree, here, digest))
        here.drop_chunks(digest)
    assert source.asked == [digest, *there.read_bundle(digest).list]
    assert ((tree / "sub" / "large").read_bytes(), (tree / "sub" / "large").stat().st_mtime) == (LARGE, 2)


def test_unused_bundles_are_deleted_after_a_while(tmp_path: Path, folder: Path) -> None:
    store = BundleStore(tmp_path / "store")
    used, unused = upload_folder(store, folder / "sub"), upload_folder(store, folder)
    store.commit_bundle(used)
    store.commit_bundle(unused)
    store.add(b"of an interrupted upload")
    store.clean({used}, 60)
    assert store.has_bundle(unused)
    store.clean({used}, -1)
    assert store.has_bundle(used) and not store.has_bundle(unused)
    assert (
        len(list((tmp_path / "store").glob("parts/*/*"))) == 5
    )  # two of the large file, one of the small ones, the list, the bundle
    store.verify(used)


def test_store_refuses_data_above_the_owner_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "files_of_owner_max_bytes", 10)
    store = BundleStore(tmp_path / "store")
    store.add(b"123456")
    store.add(b"123456")
    with pytest.raises(Refusal, match="more than 10"):
        store.add(b"654321")


def test_batch_of_chunks_is_deduplicated_and_counted_atomically(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "files_of_owner_max_bytes", 10)
    store = BundleStore(tmp_path / "store")
    parts = [b"1234", b"567", b"1234"]
    assert [store.read(digest) for digest in store.add_all(parts)] == parts
    with pytest.raises(Refusal, match="have 7 B"):
        store.add_all([b"1234", b"ab", b"cd"])
    assert store.read(store.add_all([b"567", b"abc"])[1]) == b"abc"


def test_users_of_a_site_have_separate_stores_with_one_shared_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "files_of_owner_max_bytes", 10)
    alice, bob = (BundleStore.for_owner(tmp_path, build_keeper_id("did:key:site", key * 16)) for key in "ab")
    part = alice.add(b"123456")
    assert bob.list_missing_chunks([part]) == [part]
    with pytest.raises(Refusal, match="have 6 B"):
        bob.add(b"abcdef")
    assert BundleStore.for_owner(tmp_path, "did:key:another").add(b"abcdef")


def test_start_that_waits_for_the_fetch_of_another_shows_its_progress(tmp_path: Path, folder: Path) -> None:
    there, here = BundleStore(tmp_path / "there"), BundleStore(tmp_path / "here")
    digest, is_fetching, was_relayed = upload_folder(there, folder), threading.Event(), threading.Event()

    def hold_fetch(_progress: object) -> None:
        is_fetching.set()
        assert was_relayed.wait(30)

    def note_progress(progress: object) -> None:
        if str(progress).startswith("fetching files: "):
            was_relayed.set()

    fetch = partial(fetch_bundle_and_run, here, digest, FakeStoreNode(there), partial(here.verify, digest))
    with ThreadPoolExecutor() as pool:
        first = pool.submit(fetch, report=hold_fetch)
        assert is_fetching.wait(30)
        fetch(report=note_progress)
        first.result()
