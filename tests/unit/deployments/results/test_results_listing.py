"""The bounded listing of the files in a job's results."""

import io
import json
import os
import random
from pathlib import Path

import pytest

from deployments.formats.entries import FILE, BundleEntry
from deployments.results.listing import (
    FILES_MAX,
    FOLDERS_MAX,
    PathInfo,
    list_result_files,
    list_stored_files,
)
from workers.browse.finder import PATTERNS_MAX, REQUEST_MAX_BYTES, find_tree_files, read_find_request
from workers.browse.tree import FOLDER, FileOperationError, Tree


def make_folder(*entries: PathInfo, total: int | None = None) -> PathInfo:
    return PathInfo(type="folder", entries=list(entries), total=len(entries) if total is None else total)


def make_entry(name: str, changed: int = 1, kind: str = "file", **more) -> PathInfo:
    return PathInfo(name=name, type=kind, changed=changed, **more)


def test_files_of_all_places_are_listed_newest_first_without_links():
    tree = {
        "/work/out": make_folder(
            make_entry("logs", 5, "folder"), make_entry("a", 3), make_entry("l", 9, "link")
        ),
        "/work/out/logs": make_folder(make_entry("metrics.csv", 7, size=12)),
        "/tmp/log": make_entry("log", 5),
    }
    listing = list_result_files({"./out/": "/work/out", "/tmp/log": "/tmp/log", "gone": "/gone"}, tree.get)
    assert [file.name for file in listing.files] == ["out/logs/metrics.csv", "/tmp/log", "out/a"]
    assert (listing.files[0].path, listing.files[0].size_bytes) == ("/work/out/logs/metrics.csv", 12)
    assert listing.is_complete


def test_limit_of_folders_leaves_out_the_oldest():
    ages = random.Random(106).sample(range(100), 100)
    inspected = []

    def inspect(path: str) -> PathInfo:
        inspected.append(path)
        if path == "/out":
            return make_folder(*(make_entry(str(age), age, "folder") for age in ages))
        return make_folder(make_entry("model.pt", int(Path(path).name)))

    listing = list_result_files({"out": "/out"}, inspect)
    assert [file.name for file in listing.files] == [f"out/{99 - n}/model.pt" for n in range(FOLDERS_MAX)]
    assert (len(inspected), listing.is_complete) == (FOLDERS_MAX + 1, False)


def test_listing_is_incomplete_if_a_folder_has_more_entries_or_unusable_names():
    for folder in (make_folder(total=1), make_folder(make_entry("\ufffd", exact=False))):
        listing = list_result_files({"out": "/out"}, {"/out": folder}.get)
        assert (listing.files, listing.is_complete) == ((), False)


def test_stored_file_is_found_among_any_number_of_others():
    names = [*(b"out/%d.png" % number for number in range(FILES_MAX)), b"out/\xff", b"out/logs/Metrics.csv"]
    entries = [BundleEntry(name, FILE, 0o644) for name in names]
    listing = list_stored_files(entries, {"out": "/out"}, "", ["metrics.csv"])
    assert ([file.name for file in listing.files], listing.is_complete) == (["out/logs/Metrics.csv"], True)


def test_search_enters_no_link_and_no_skipped_folder(tmp_path):
    for folder in ("work/a/b", "work/data", "work/a/.venv", "outside"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "Metrics.csv").touch()
    (tmp_path / "work/link").symlink_to(tmp_path / "outside")
    with Tree(os.open(tmp_path, FOLDER)) as tree:
        facts = find_tree_files(
            tree, "/work", {"patterns": ["metrics.*"], "skipped": ["/work/data", ".venv"]}
        )
    assert ([entry["name"] for entry in facts["entries"]], facts["total"]) == (["a/b/Metrics.csv"], 1)


def test_impossible_times_of_files_are_clamped():
    folder = make_folder(make_entry("early", -(2**62)), make_entry("late", 2**62))
    listing = list_result_files({"out": "/out"}, {"/out": folder}.get)
    assert [file.changed_at.year for file in listing.files] == [3000, 1970]


def test_search_request_is_bounded_and_checked():
    def read(request):
        return read_find_request(io.BytesIO(f"{json.dumps(request)}\n".encode()))

    valid = {"patterns": ["*.csv"], "skipped": [".venv"]}
    assert read(valid) == valid
    too_many, too_long = ["*"] * (PATTERNS_MAX + 1), ["a" * REQUEST_MAX_BYTES]
    for change in ({"patterns": too_many}, {"skipped": too_long}, {"patterns": [1]}, {"skipped": None}):
        with pytest.raises(FileOperationError, match="invalid or too large"):
            read(valid | change)
