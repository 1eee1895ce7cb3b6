"""A container gets a folder inside a volume, and no link of a workload leads that mount out of the volume."""

import io
import tarfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from docker import DockerClient

from tests.integration.docker_rig import Rig, rig
from workers.docker.rules.container import format_container_name
from workers.docker.starting import volumes
from workers.executors.base import ExecutorError
from workers.executors.order import Mount

__all__ = ["rig"]


@pytest.fixture
def public(tmp_path: Path) -> Mount:
    """The folder `site/public` of a volume. Other files lie beside it, and beside the volume."""
    for name in (
        "owner/store/site/public/index",
        "owner/store/private/passwords",
        "owner/other/public/foreign",
    ):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    return Mount(tmp_path / "owner" / "store", "/www", subpath="site/public")


def swap(mount: Mount) -> None:
    """Do what a workload with the whole volume can do."""
    (mount.source / "site").rename(mount.source / "moved")
    (mount.source / "site").symlink_to("../other")


def results(rig: Rig, execution_id: str) -> list[str]:
    with tarfile.open(fileobj=io.BytesIO(b"".join(rig.docker.open_archive(execution_id, "/www")[1]))) as tar:
        return sorted(tar.getnames())


def test_a_container_works_in_its_subpath_and_its_removal_leaves_the_files(
    rig: Rig, public: Mount, docker_client: DockerClient
) -> None:
    (public.source / "current").symlink_to("site/public")
    linked = replace(public, destination="/linked", subpath="current", read_only=True)
    ended, text = rig.run("sh", "-c", "touch /www/new /linked/x; ls /linked", mounts=(public, linked))
    assert sorted(text.splitlines()) == ["index", "new", "touch: /linked/x: Read-only file system"]
    assert results(rig, ended.execution_id) == ["www", "www/index", "www/new"]
    container = docker_client.containers.get(format_container_name(rig.node, ended.execution_id))
    volume_names = {mount["Name"] for mount in container.attrs["Mounts"] if mount["Type"] == "volume"}
    assert len(volume_names) == 2
    rig.docker.rescue_volumes(
        ended.execution_id, lambda paths: pytest.fail(f"{paths} are copied"), lambda: None
    )
    rig.docker.remove(ended.execution_id)
    assert (public.source / "site/public/new").exists()
    assert volume_names.isdisjoint(volume.name for volume in docker_client.volumes.list())
    assert not docker_client.containers.list(all=True, filters={"label": f"dms.node={rig.node}"})


@pytest.mark.parametrize(
    ("path", "said"),
    [
        ("site/public", "leads out of it by a link"),
        ("gone", "does not exist"),
        ("private/passwords", "is no folder"),
    ],
)
def test_a_subpath_that_is_no_folder_of_the_volume_fails_the_start(
    rig: Rig, public: Mount, path: str, said: str
) -> None:
    swap(public)
    with pytest.raises(ExecutorError, match=f"the subpath '{path}' of the volume store {said}"):
        rig.start("true", mounts=(replace(public, subpath=path),))


def test_symlink_created_after_the_first_check_fails_the_start(
    rig: Rig, public: Mount, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(volumes, "_require_folder", lambda *_: swap(public))
    with pytest.raises(ExecutorError, match="is no folder in it"):
        rig.start("true", mounts=(public,))


def test_symlink_created_after_the_check_changes_neither_mount_nor_results(rig: Rig, public: Mount) -> None:
    def swapped(_: object) -> Iterator[bytes]:
        swap(public)
        yield bytes(tarfile.RECORDSIZE)

    # Files are copied between the check and the start.
    ended, text = rig.run("ls", "/www", mounts=(public,), copies=(("/", swapped),))
    assert text == "index\n"
    with pytest.raises(ExecutorError, match="leads out of it"):
        results(rig, ended.execution_id)
