"""Uploads of tar archives, as real programs write them, and damaged ones."""

import gzip
import random
import subprocess
import tarfile
import tracemalloc
from dataclasses import replace
from itertools import chain, repeat
from pathlib import Path

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from tests.support.examples import get_search_seed
from tests.support.require import require
from tests.support.storage.file_store import pack_files, read_files
from workers.uploads import tar_upload
from workers.uploads.store import BundleStore
from workers.uploads.tar_upload import TarUpload

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path) -> BundleStore:
    return BundleStore.for_owner(tmp_path / "home", "did:key:zOwner")


@pytest.mark.parametrize(
    "command",
    [
        "tar -c",
        "tar -cSz",
        "tar -cS --format=pax",
        *(pytest.param(f"bsdtar {flags}", marks=pytest.mark.release) for flags in ("-c", "-cz")),
    ],
)
def test_archives_of_real_programs_arrive_whole(store: BundleStore, tmp_path: Path, command: str) -> None:
    if command.startswith("bsdtar"):
        require("bsdtar")
    folder = tmp_path / "project"
    (folder / "src").mkdir(parents=True)
    files = {
        "src/" + "ü" * 90: b"long",
        "empty": b"",
        "._notes": b"text",
        "big": random.Random(1).randbytes(MIB + 1),
    }
    for name, content in files.items():
        (folder / name).write_bytes(content)
    with (folder / "holes").open("wb") as sparse:
        sparse.seek(MIB)
        sparse.write(b"end")
    (folder / "._big").write_bytes(b"\x00\x05\x16\x07\x00\x02\x00\x00Mac OS X")
    (folder / "twin").hardlink_to(folder / "big")
    (folder / "link").symlink_to("src")
    (folder / "outside").symlink_to("../other")
    archive = subprocess.check_output([*command.split(), "-f", "-", ".", "./big"], cwd=folder)
    upload = TarUpload(store)
    bundle = upload.store_archive([b"", archive[:1], archive[1:]])
    assert read_files(store, bundle.digest) == files | {
        "holes": bytes(MIB) + b"end",
        "twin": files["big"],
        "link": b"src",
    }
    assert upload.left_out == ["the link 'outside' leads out of the folder, to '../other'"]


def test_last_entry_wins_and_paths_stay_inside(store: BundleStore) -> None:
    upload = TarUpload(store)
    bundle = upload.store_archive([pack_files(("a", b"old"), ("/a", b"new"), *[("../b", b"")] * 101)])
    assert (read_files(store, bundle.digest), len(upload.left_out)) == ({"a": b"new"}, 100)


def test_memory_does_not_grow_with_the_content(store: BundleStore) -> None:
    info = tarfile.TarInfo("large")
    info.size = 100 * MIB
    body = chain([gzip.compress(info.tobuf())], repeat(gzip.compress(bytes(MIB)), 101))
    tracemalloc.start()
    try:
        assert TarUpload(store).store_archive(body).size == info.size
        assert tracemalloc.get_traced_memory()[1] < 16 * MIB
    finally:
        tracemalloc.stop()


def test_limits_end_the_upload_before_its_body_ends(
    store: BundleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tar_upload, "NUMBERS", replace(NUMBERS, files_max_bytes=MIB, files_max_count=10))
    monkeypatch.setattr(tar_upload, "NAMES_MAX_BYTES", 1_000)
    for start, reason in (
        (pack_files(("a", bytes(2 * MIB))), "the files have more than"),
        (pack_files(*[("a", b"")] * 30), "more than 10 files"),
        (pack_files(("a/" * 100 + "b", b"")), "the paths have more than"),
        (pack_files(("a", b"")), "belongs to no file"),
    ):
        body = chain([start], repeat(bytes(MIB), 20))
        with pytest.raises(Refusal, match=reason):
            TarUpload(store).store_archive(body)
        assert next(body)
    assert store.list_bundle_digests() == []


def test_damaged_archive_is_either_refused_or_stored_completely(store: BundleStore) -> None:
    generator = random.Random(get_search_seed())
    files = {"ü" * 60: generator.randbytes(700), "b": b"text"}
    plain = pack_files(*files.items())
    compressed = gzip.compress(plain)
    bodies = [b"", b"{}", *(plain[:end] for end in range(128, 4096, 128))]
    for _ in range(100):
        at = generator.randrange(len(compressed))
        bodies += [compressed[:at], compressed[:at] + generator.randbytes(1) + compressed[at + 1 :]]
    refusals = []
    for body in bodies:
        try:
            assert read_files(store, TarUpload(store).store_archive([body]).digest) == files
        except Refusal as refusal:
            refusals.append(refusal.code)
    assert set(refusals) == {"unfit_files"} and len(refusals) > 200
