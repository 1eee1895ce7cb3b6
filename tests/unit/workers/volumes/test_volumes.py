"""Volumes stay in their owner's folder, whatever the source says and whatever lies there."""

import os
import stat
import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.require import require
from workers.executors.base import Cause, ExecutorError
from workers.uploads.removal import remove_folder
from workers.volumes.folders import (
    get_owner_folder,
    measure_folder_bytes,
    prepare_named_volume,
    prepare_volume_mounts,
)

OWNER = "did:key:owner"


def made(home: Path, allowances: tuple[str, ...] = (), **volume: Any) -> Path:
    volume = {"type": "local", "mount_destination": "/data"} | volume
    (mount,) = prepare_volume_mounts([volume], home=home, owner_did=OWNER, allowances=allowances)
    return mount.source


def refused(home: Path, allowances: tuple[str, ...] = (), **volume: Any) -> Cause:
    with pytest.raises(ExecutorError) as refusal:
        made(home, allowances, **volume)
    return refusal.value.cause


def test_unprivileged_site_mounts_a_volume_that_a_database_made_unreadable() -> None:
    require("root")
    nobody = 65534
    with tempfile.TemporaryDirectory() as home:
        folder = made(Path(home), src="data")
        for path in (home, *Path(home).rglob("*")):
            os.chown(path, nobody, nobody)
        os.chown(folder, 70, 70)
        folder.chmod(0o700)
        os.seteuid(nobody)
        try:
            assert made(Path(home), src="data") == folder
        finally:
            os.seteuid(0)


def test_a_site_without_root_deletes_folders_of_any_mode_and_follows_no_link() -> None:
    require("root")
    with tempfile.TemporaryDirectory() as home:
        Path(home).chmod(0o777)
        restored, other = Path(home, "restored"), Path(home, "other")
        os.seteuid(65534)
        try:
            other.mkdir(0o500)
            (restored / "closed" / "read-only").mkdir(parents=True)
            (restored / "closed" / "read-only" / "link").symlink_to(other)
            for path, mode in (("closed/read-only", 0o500), ("closed", 0), ("", 0)):
                (restored / path).chmod(mode)
            remove_folder(restored)
        finally:
            os.seteuid(0)
        assert (list(Path(home).iterdir()), stat.S_IMODE(other.stat().st_mode)) == ([other], 0o500)


def test_named_volumes_belong_to_their_owner(tmp_path: Path) -> None:
    mine = made(tmp_path, src="data")
    assert mine == get_owner_folder(tmp_path, OWNER) / "data" and mine.is_dir()
    assert made(tmp_path, src="data") == mine == made(tmp_path, src=str(mine))
    theirs = prepare_named_volume(tmp_path, "did:key:other", "data")
    assert theirs != mine
    assert mine.parent.stat().st_mode & 0o077 == 0  # nobody else on the machine gets in
    assert refused(tmp_path, src=str(theirs)) is Cause.CONFINEMENT
    assert refused(tmp_path, ("host_paths",), src=str(theirs)) is Cause.CONFINEMENT


@pytest.mark.parametrize(
    "source", ["..", ".", "", ".hidden", "a/../../b", "../b", "a b", "~", "$HOME", "a\0b", "/", "/etc", "a/b"]
)
def test_volume_sources_that_escape_the_owner_folder_are_refused(tmp_path: Path, source: str) -> None:
    assert refused(tmp_path, src=source) is Cause.CONFINEMENT


@given(st.text(max_size=30))
def test_no_volume_name_escapes_the_owner_folder(tmp_path_factory: pytest.TempPathFactory, name: str) -> None:
    home = tmp_path_factory.getbasetemp() / "volumes-home"
    try:
        folder = made(home, src=name)
    except ExecutorError:
        return
    assert folder.resolve().parent == get_owner_folder(home, OWNER).resolve()


def test_symlinked_volume_folder_is_refused(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    folder = get_owner_folder(tmp_path, OWNER)
    folder.mkdir(parents=True)
    (folder / "data").symlink_to(outside)
    assert refused(tmp_path, src="data") is Cause.CONFINEMENT
    (folder / "data").unlink()
    folder.rmdir()
    folder.symlink_to(outside)
    assert refused(tmp_path, src="data") is Cause.CONFINEMENT
    assert list(outside.iterdir()) == []


def test_host_paths_need_the_node_owners_allowance(tmp_path: Path) -> None:
    home, shared = tmp_path / "home", tmp_path / "shared"
    home.mkdir()
    shared.mkdir()
    (shared / "back").symlink_to(home)
    allowed = ("host_paths",)
    assert refused(home, src=str(shared)) is Cause.CONFINEMENT
    assert made(home, allowed, src=str(shared)) == shared
    assert refused(home, allowed, src=f"{shared}/../home") is Cause.CONFINEMENT
    for own in (home, home / "secrets", shared / "back", tmp_path, Path("/")):
        assert refused(home, allowed, src=str(own)) is Cause.CONFINEMENT
    for engine in ("/var/run/docker.sock", "/run", "/var/run"):
        assert refused(home, allowed, src=engine) is Cause.CONFINEMENT
    assert refused(home, allowed, src=str(shared / "none")) is Cause.START_FAILED
    assert refused(home, allowed, src=str(shared / "none"), create=True, read_only=True) is Cause.START_FAILED
    assert refused(home, src=str(shared / "none"), create=True) is Cause.CONFINEMENT
    umask = os.umask(0o077)  # as in a site
    try:
        created = made(home, allowed, src=str(shared / "new" / "one"), create=True)
    finally:
        os.umask(umask)
    assert created.stat().st_mode == created.parent.stat().st_mode == 0o40755


def test_host_paths_do_not_reach_a_home_behind_a_link(tmp_path: Path) -> None:
    (tmp_path / "disk" / "keys").mkdir(parents=True)
    (home := tmp_path / "home").symlink_to(tmp_path / "disk")
    assert refused(home, ("host_paths",), src=str(home / "keys")) is Cause.CONFINEMENT


def test_a_node_in_a_container_refuses_paths_of_its_own_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    allowed = ("host_paths",)
    assert made(tmp_path, allowed, src="/etc") == Path("/etc")
    monkeypatch.setenv("DMS_IN_CONTAINER", "1")
    assert refused(tmp_path, allowed, src="/etc") is Cause.CONFINEMENT
    assert made(tmp_path, allowed, src="/dev/shm") == Path("/dev/shm")  # a mount point


def test_mount_has_its_destination_and_an_unknown_volume_type_is_refused(tmp_path: Path) -> None:
    volume = {"type": "local", "name": "data", "src": "data"}
    (mount,) = prepare_volume_mounts([volume], home=tmp_path, owner_did=OWNER, allowances=())
    assert (mount.destination, mount.read_only) == ("/data", False)
    for wrong in ("data", "/", "//", "/a/../..", "/proc/x", "/dev", "/sys"):
        refused(tmp_path, src="data", mount_destination=wrong)
    assert refused(tmp_path, type="glusterfs", src="data") is Cause.START_FAILED


def test_folder_size_counts_hard_links_once_and_skips_symlinks(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x" * 100_000)
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub" / "same").hardlink_to(tmp_path / "a")
    (tmp_path / "out").symlink_to("/usr")
    assert 100_000 <= measure_folder_bytes(tmp_path) < 150_000
    assert measure_folder_bytes(tmp_path / "none") == 0


@pytest.fixture
def own_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path that DOCKER_HOST names, through a link."""
    (tmp_path / "shared" / "engine").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "shared")
    path = tmp_path / "link" / "engine" / "api"
    os.mknod(path, stat.S_IFSOCK)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{path}")
    return path


@pytest.mark.parametrize("source", ["/var/run/docker.sock", "/run/docker.sock"])
def test_standard_docker_socket_path_maps_to_the_engine_of_the_node(
    tmp_path: Path, own_socket: Path, source: str
) -> None:
    assert made(tmp_path / "home", ("docker_socket",), src=source) == own_socket
    with pytest.raises(ExecutorError, match=r"whole machine away.*dms machines allow docker_socket"):
        made(tmp_path / "home", ("host_paths",), src=source)


@pytest.mark.parametrize("source", ["shared", "shared/engine", "shared/engine/api"])
def test_host_path_allowance_does_not_expose_the_docker_socket(
    tmp_path: Path, own_socket: Path, source: str
) -> None:
    path = tmp_path / source
    assert refused(tmp_path / "home", (f"host_paths {path}",), src=str(path)) is Cause.CONFINEMENT
    assert made(tmp_path / "home", (f"host_paths {path}", "docker_socket"), src=str(path)) == path


def test_a_site_in_containers_mounts_the_socket_by_its_path_on_the_machine(
    tmp_path: Path, own_socket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DMS_ENGINE_SOCKET", str(tmp_path / "outside"))
    assert made(tmp_path / "home", ("docker_socket",), src="/run/docker.sock") == tmp_path / "outside"


def test_an_engine_on_the_network_has_no_socket_to_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", "tcp://127.0.0.1:1")
    assert refused(tmp_path, ("docker_socket",), src="/run/docker.sock") is Cause.START_FAILED
