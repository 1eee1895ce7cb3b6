"""The files with which a container and its new volumes begin, and the large files that it leaves."""

import io
import itertools
import tarfile
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from dmsweb.client.uploads.scan import scan_into_bundle
from node.workers.stopping import Interrupted
from tests.integration.docker_rig import Rig
from tests.support.rotation import rotate
from workers.docker import host_files
from workers.docker.host_files import HostPath
from workers.docker.starting import volumes
from workers.executors.order import Mount
from workers.uploads.inputs import CopiedUpload, find_uploaded_files
from workers.uploads.store import BundleStore
from workers.volumes.folders import prepare_volume_mounts


def test_partly_filled_volume_is_filled_again(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    chunks = itertools.count()

    def volume() -> tuple[Mount, ...]:
        # The container can run only if all of its one program has arrived.
        asked = [{"src": "programs", "mount_destination": "/bin"}]
        return prepare_volume_mounts(asked, home=rig.home, owner_did="did:key:owner", allowances=())

    def stop_in_the_middle() -> None:
        if next(chunks) == 20:
            raise Interrupted

    request = rig.request("true", mounts=volume())
    monkeypatch.setattr(volumes, "raise_if_stopping", stop_in_the_middle)
    with pytest.raises(Interrupted):
        rig.docker.start(request)
    assert any(request.mounts[0].source.iterdir())
    rig.docker.start(replace(request, mounts=volume()))
    assert rig.ended(request.execution_id).exit_code == 0
    assert not volume()[0].new


@pytest.mark.parametrize("kind", rotate(["named", "subpath", "unnamed"], 1, others=pytest.mark.soak))
def test_upload_fills_a_nested_volume_only_while_it_is_new(rig: Rig, tmp_path: Path, kind: str) -> None:
    (tmp_path / "project" / "out").mkdir(parents=True)
    for name in ("out/checkpoint", "output"):
        (tmp_path / "project" / name).write_text("2\n")
    store = BundleStore(tmp_path / "store")
    bundle = scan_into_bundle(tmp_path / "project", lambda digest, data: store.add(data), dated=True)
    upload = CopiedUpload(store, bundle.digest, "/work", own=True)

    def prepare_volume(paths: Sequence[str] = ()) -> tuple[Mount, ...]:
        volume = {"src": "run", "mount_destination": "/work/out"}
        (mount,) = prepare_volume_mounts([volume], home=rig.home, owner_did="did:key:owner", allowances=())
        return (replace(mount, subpath="first" if kind == "subpath" else ""),)

    def train() -> list[str]:
        _, log = rig.run(
            *("sh", "-c", "cd /work; cat out/checkpoint output; echo 90 | tee output > out/checkpoint"),
            params={"user": "7", "unnamed_volumes": ["/work/out"]},
            mounts=() if kind == "unnamed" else prepare_volume(),
            unnamed=prepare_volume,
            copies=((upload.path, upload.stream_archive),),
            find_uploaded_files=partial(find_uploaded_files, [upload]),
        )
        return log.split()

    assert [train(), train()] == [["2", "2"], ["90", "2"]]


def test_archives_with_large_files_have_what_the_container_saw(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr(host_files, "LARGE_FILE_BYTES", 1 << 20)
    volumes = [
        {"src": name, "mount_destination": place} for name, place in (("a", "/data"), ("b", "/mnt/in"))
    ]
    mounts = prepare_volume_mounts(volumes, home=rig.home, owner_did="did:key:owner", allowances=())
    script = f"""mkdir -p /a /work/out; ln -s /a /b; touch /mnt/in/inner /work/log
        for folder in /bin /data /a /mnt /work/out; do head -c {1 << 20} /dev/zero > $folder/large; done"""
    execution_id = rig.run("sh", "-c", script, mounts=mounts)[0].execution_id

    def list_names(chunks: Iterable[bytes]) -> set[str]:
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as archive:
            return set(archive.getnames())

    for path, expected in (
        ("/bin", {"bin/large", "bin/sh"}),
        ("/data", {"data/large"}),
        ("/b/large", {"large"}),
        ("/mnt", {"mnt/large", "mnt/in/inner"}),
    ):
        assert expected <= list_names(rig.docker.open_archive(execution_id, path)[1]), path
    # Only a site that can open the container's files is able to skip a folder.
    if HostPath.find(rig.docker._engine, rig.docker._require_container(execution_id), "/work"):
        _, chunks, _ = rig.docker.open_changes(execution_id, "/work", lambda path: path == b"out")
        assert list_names(chunks) == {"work", "work/log"}
