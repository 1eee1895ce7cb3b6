"""The wrapper drives a real restic."""

import dataclasses
import os
import signal
from dataclasses import replace

import psutil
import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.backups.rules import RepositoryLocation, SnapshotTags
from node.workers import stopping
from tests.support.require import require
from tests.support.restic_repository import create_repository
from workers.backups.restic import Restic

TAGS = SnapshotTags(site="did:key:z6Mk", reason="request", node="1", folder="ab", name="data")


@pytest.fixture(scope="module")
def restic(tmp_path_factory):
    require("restic")
    folder = tmp_path_factory.mktemp("restic")
    create_repository(folder / "repository", "the key")
    return Restic(RepositoryLocation(str(folder / "repository"), "the key"), folder / "a folder")


@pytest.fixture(scope="module")
def saved(restic):
    folder = restic.folder.parent / "-data"
    (folder / "inner").mkdir(parents=True)
    (folder / "inner" / "large").write_bytes(os.urandom(1 << 20))
    (folder / "note").write_text("hello")
    folder.chmod(0o750)
    return restic.backup(folder, TAGS)


def test_folder_is_restored_with_its_mode(restic, saved, tmp_path):
    assert (saved.root, saved.files, saved.size_bytes, saved.unread) == ("-data", 2, (1 << 20) + 5, ())
    restic.restore(saved.id, tmp_path, verify=True)
    assert (tmp_path / "-data" / "note").read_text() == "hello"
    assert (tmp_path / "-data").stat().st_mode & 0o777 == 0o750


def test_a_snapshot_is_listed_with_its_tags_and_files(restic, saved):
    (stored,) = restic.list_snapshots()
    assert (stored.id[:8], stored.root, stored.tags) == (saved.id[:8], "-data", TAGS)
    assert [one.path for one in restic.ls(saved.id, "/-data")] == ["/-data", "/-data/inner", "/-data/note"]


def test_wrong_key_and_missing_repository_have_distinct_errors(restic, tmp_path):
    codes = []
    for location in (
        RepositoryLocation(restic.location.address, "another"),
        RepositoryLocation(str(tmp_path), "the key"),
    ):
        with pytest.raises(Refusal) as refused:
            dataclasses.replace(restic, location=location).identity()
        codes.append(refused.value.code)
    assert codes == ["wrong_key", "repository_missing"]


def reading(restic, saved):
    """Return a dump that has begun, and its process, which holds a lock."""
    chunks = restic.dump(saved.id, "/-data/inner/large")
    next(chunks)
    (process,) = [one for one in psutil.Process().children() if one.name() == "restic"]
    return chunks, process


def test_worker_stop_ends_restic_and_the_key_is_not_in_its_arguments(restic, saved):
    chunks, process = reading(restic, saved)
    assert "the key" not in " ".join(process.cmdline())
    stopping.STOPPING.set()
    try:
        with pytest.raises(stopping.Interrupted):
            list(chunks)
    finally:
        stopping.STOPPING.clear()
    assert not process.is_running()


def test_the_lock_of_a_killed_restic_is_removed(restic, saved):
    chunks, process = reading(restic, saved)
    process.send_signal(signal.SIGKILL)
    with pytest.raises(Refusal):
        list(chunks)
    locks = restic.folder.parent / "repository" / "locks"
    assert list(locks.iterdir())
    restic.check()
    assert not list(locks.iterdir())


def test_foreign_lock_with_the_same_host_name_is_kept(restic, saved, monkeypatch):
    """Another machine of that name cannot be told from a process here that has ended."""
    other = replace(restic, folder=restic.folder.parent / "another machine")
    chunks, process = reading(other, saved)
    process.send_signal(signal.SIGKILL)
    with pytest.raises(Refusal):
        list(chunks)
    with monkeypatch.context() as patch, pytest.raises(Refusal) as refusal:
        patch.setattr("workers.backups.restic.NUMBERS", replace(NUMBERS, backup_lock_wait_s=1.0))
        restic.check()
    assert refusal.value.code == "repository_locked"
    other.check()
