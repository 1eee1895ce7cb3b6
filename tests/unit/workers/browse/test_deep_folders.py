"""Folders that a workload has nested deeper than Python recurses, and than a path may be long."""

import os

import pytest

from tests.support.require import require
from workers.backups.restore import HOLES_FROM_BYTES, _punch_holes
from workers.browse.program import delete_tree_path
from workers.browse.tree import FOLDER, FileOperationError, Tree, walk_bottom_up
from workers.uploads.removal import remove_folder

pytestmark = pytest.mark.ci


@pytest.fixture
def deepest(tmp_path):
    """The handle of the last of 1,500 folders called `deep`."""
    handle = os.open(tmp_path, FOLDER)
    for _ in range(1_500):
        os.mkdir("deep", dir_fd=handle)
        above, handle = handle, os.open("deep", FOLDER, dir_fd=handle)
        os.close(above)
    yield handle
    os.close(handle)
    remove_folder(tmp_path / "deep")


def test_deep_folders_are_deleted_without_following_symlinks(tmp_path, deepest):
    (tmp_path / "kept" / "inside").mkdir(parents=True)
    os.symlink(tmp_path / "kept", "link", dir_fd=deepest)
    with Tree(os.open(tmp_path, FOLDER)) as tree:
        delete_tree_path(tree, "deep")
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["inside", "kept"]


@pytest.mark.parametrize("has_fallocate", [True, False])
def test_restored_file_in_a_deep_folder_is_made_sparse_where_fallocate_exists(
    tmp_path, deepest, monkeypatch, has_fallocate
):
    with os.fdopen(os.open("zeros", os.O_WRONLY | os.O_CREAT, dir_fd=deepest), "wb") as file:
        file.write(bytes(2 * HOLES_FROM_BYTES))
    before = os.lstat("zeros", dir_fd=deepest)
    with monkeypatch.context() as patch:
        if not has_fallocate:
            patch.setenv("PATH", str(tmp_path))
        _punch_holes(tmp_path / "deep")
    after = os.lstat("zeros", dir_fd=deepest)
    assert (after.st_size, after.st_mtime_ns) == (before.st_size, before.st_mtime_ns)
    assert (after.st_blocks < before.st_blocks) == has_fallocate


def test_unprivileged_user_deletes_an_empty_folder_without_permissions(tmp_path):
    require("root")
    tmp_path.chmod(0o777)
    (tmp_path / "closed").mkdir(0o444)
    with Tree(os.open(tmp_path, FOLDER)) as tree:
        os.seteuid(65534)
        try:
            delete_tree_path(tree, "closed")
        finally:
            os.seteuid(0)
    assert not list(tmp_path.iterdir())


def test_a_folder_that_is_moved_meanwhile_does_not_lead_outside(tmp_path):
    (inner := tmp_path / "top" / "inner").mkdir(parents=True)
    (inner / "file").touch()
    with Tree(os.open(tmp_path, FOLDER)) as tree:
        entries = walk_bottom_up(tree.require_entry("top"))
        assert next(entries).name == "file"
        inner.rename(tmp_path / "inner")
        with pytest.raises(FileOperationError, match="inner is being moved"):
            next(entries)
