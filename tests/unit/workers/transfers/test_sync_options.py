"""Exclusions, checksums, dry runs and the report of links, between two real folders."""

import os
import random
import shutil
import subprocess
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from dmsweb.client.volumes.sync import describe_broken_links, read_exclusions
from tests.support.require import require
from workers.browse.tree import FileOperationError
from workers.transfers.dry_run import DryRun
from workers.transfers.passes import BATCH_BYTES
from workers.transfers.sync import LocalEndpoint, SyncPass

pytestmark = pytest.mark.ci


def write_files(folder, *paths, text="1"):
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
        os.utime(folder / path, (1, 1))


def read_tree(folder):
    return {str(path.relative_to(folder)): path.is_file() and path.read_text() for path in folder.rglob("*")}


@pytest.fixture
def folders(tmp_path):
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    return tmp_path / "source", tmp_path / "target"


def sync(source, target, *patterns, uploads=True, no_ignore=False, checksum=False, dry_run=False):
    """Sync with --delete. Return the changes of a dry run, and otherwise the broken links."""
    local = source if uploads else target
    exclusions = read_exclusions(
        SimpleNamespace(log=print), local, patterns, uploads=uploads, delete=True, no_ignore=no_ignore
    )
    with ExitStack() as stack:
        ends = []
        for folder in (source, target):
            stack.callback(os.close, handle := os.open(folder, os.O_RDONLY))
            pruning = {"exclusions": exclusions} if folder == local else {}
            ends.append(LocalEndpoint(handle, sends=dry_run or folder == source, **pruning))
        kind = DryRun if dry_run else SyncPass
        run = kind(
            *ends, lambda sent: None, delete=True, owner=None, checksum=checksum, exclusions=exclusions
        )
        if dry_run:
            return set(run.list_changes())
        assert not run.run(last=True, flush=False).left_out
    return list(describe_broken_links(local, run.links, exclusions.skipped))


@pytest.mark.parametrize("seed", range(20))
def test_exclude_and_delete_agree_with_rsync_and_with_the_dry_run(folders, tmp_path, seed):
    source, target = folders
    rng = random.Random(seed)
    for folder, text in ((source, "new"), (target, "older")):
        for _ in range(10):
            steps = [
                *rng.choices(["a", "b", "cäche"], k=rng.randrange(4)),
                rng.choice(["x.py", "x.pyc", "y"]),
            ]
            write_files(folder, "/".join(steps), text=text)
    patterns = rng.sample(["*.pyc", "cäche", "/a", "/b/y", "b/", "/a/*/x.*"], 2)
    judged = shutil.copytree(target, tmp_path / "judged")
    options = [f"--exclude={pattern}" for pattern in patterns]
    subprocess.run([require("rsync"), "-a", "--delete", *options, f"{source}/", judged], check=True)
    before, after = read_tree(target), read_tree(judged)

    changes = sync(source, target, *patterns, uploads=seed % 2, dry_run=True)
    assert read_tree(target) == before
    assert {path.encode("latin-1").decode() for _, path in changes} == {
        path for path, _ in before.items() ^ after.items()
    }
    sync(source, target, *patterns, uploads=seed % 2)
    assert read_tree(target) == after


def test_upload_honours_dmsignore_and_never_dockerignore(folders, capsys):
    source, target = folders
    write_files(source, "data/keep", "data/private")
    write_files(source, ".dockerignore", text="*")
    assert ("create", "data/private") in sync(source, target, dry_run=True)
    write_files(source, ".dmsignore", text=".d*\ndata\n!data/keep")
    sync(source, target)
    assert set(read_tree(target)) == {"data", "data/keep"}
    assert ".dmsignore" in capsys.readouterr().out
    sync(source, target, no_ignore=True)
    assert read_tree(target) == read_tree(source)


def test_download_brings_ignored_files_and_deletes_none(folders):
    source, target = folders
    write_files(source, "out/result")
    write_files(target, "out/mine", ".env", "stale")
    write_files(target, ".dmsignore", text="out\n.*")
    sync(source, target, uploads=False)
    assert set(read_tree(target)) == {".dmsignore", ".env", "out", "out/mine", "out/result"}


def test_file_replaces_a_folder_only_if_nothing_in_it_is_excluded(folders):
    source, target = folders
    write_files(source, "a")
    write_files(target, "a/deep/private")
    with pytest.raises(FileOperationError, match="/a would replace the excluded /a/deep/private"):
        sync(source, target, "private")
    assert (target / "a/deep/private").exists()
    sync(source, target, "other")
    assert read_tree(target) == {"a": "1"}


def test_hard_links_arrive_without_their_excluded_first_name(folders):
    source, target = folders
    write_files(source, "a")
    for name in "bc":
        os.link(source / "a", source / name)
    sync(source, target, "a")
    assert read_tree(target) == {"b": "1", "c": "1"}
    assert (target / "b").samefile(target / "c")


def test_checksum_finds_a_change_that_kept_size_and_time(folders):
    source, target = folders
    write_files(source, "changed", "equal")
    sync(source, target)
    write_files(source, "changed", text="2")
    assert sync(source, target, dry_run=True) == set()
    assert sync(source, target, dry_run=True, checksum=True) == {("update", "changed")}
    sync(source, target, checksum=True)
    assert read_tree(target) == read_tree(source)


def test_dangling_and_external_links_are_reported(folders):
    source, target = folders
    write_files(source, "deep/file", "private")
    links = {
        "a": "../source/deep",
        "b": "a/file",
        "c": "private",
        "d": "gone",
        "e": "e",
        "deep/up": "../deep/file",
    }
    for name, to in links.items():
        (source / name).symlink_to(to)
    assert sync(source, target, "private") == [
        "a -> ../source/deep leads out of the folder",
        "b -> a/file leads out of the folder",
        "c -> private leads to an excluded path",
        "d -> gone has no target in the folder",
        "e -> e has no target in the folder",
    ]


def sync_without_delete(source, target, on_progress=lambda sent: None, **options):
    with ExitStack() as stack:
        ends = []
        for folder in (source, target):
            stack.callback(os.close, handle := os.open(folder, os.O_RDONLY))
            ends.append(LocalEndpoint(handle, sends=folder == source))
        run = SyncPass(*ends, on_progress, delete=False, owner=None, **options)
        run.run(last=True, flush=False)
    return run.newer


def test_sync_keeps_later_work_at_the_target_unless_it_is_to_overwrite(folders):
    source, target = folders
    write_files(source, "edited", "grown", "older", "touched")
    for name, text in {"edited": "2", "grown": "12", "touched": "1", "older": "0"}.items():
        (target / name).write_text(text)
    os.utime(target / "older", (0, 0))
    assert sync_without_delete(source, target) == ["edited", "grown"]
    assert read_tree(target) == {"edited": "2", "grown": "12", "older": "1", "touched": "1"}
    assert sync_without_delete(source, target, overwrite=True) == []
    assert read_tree(target) == read_tree(source)


def test_file_of_an_interrupted_sync_is_not_taken_for_later_work(folders):
    source, target = folders
    write_files(source, "large", text="x" * (2 * BATCH_BYTES))

    def interrupt(sent):
        raise ConnectionError

    with pytest.raises(ConnectionError):
        sync_without_delete(source, target, interrupt)
    assert sync_without_delete(source, target) == []
    assert read_tree(target) == read_tree(source)
