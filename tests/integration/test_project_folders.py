"""A job's large folder stays on the machine, so a run costs what has changed."""

import io
import os
import shutil
import tarfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from deployments.formats.entries import FILE, BundleEntry
from dmsweb.client.uploads.scan import scan_into_bundle
from tests.integration.docker_rig import Rig
from tests.support.storage.file_store import upload_folder
from workers.caches.folders import get_cache_folder
from workers.docker.projects import folder as project_folder
from workers.executors.order import ContainerView, ExecutionRequest, Mount
from workers.uploads.inputs import CopiedUpload
from workers.uploads.store import BundleStore

ALL = {"train.sh", "data/a", "data/b", "src/c"}


@dataclass(frozen=True, slots=True)
class CountedUpload(CopiedUpload):
    sent: set[str] = field(default_factory=set)

    def stream_entries(self, entries: Sequence[BundleEntry], inside: ContainerView) -> Iterator[bytes]:
        self.sent.update(entry.path.decode() for entry in entries if entry.type == FILE)
        return CopiedUpload.stream_entries(self, entries, inside)


class Project:
    """A folder on a laptop. `sent` has the files that the last start has copied."""

    def __init__(self, rig: Rig) -> None:
        self.rig, self.folder, self.store = rig, rig.home / "laptop", BundleStore(rig.home / "store")
        self.sent: set[str] = set()
        for name in ALL:
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(f"{name}\n")

    def request(
        self, script: str, *, owner: str = "ann", user: str = "", path: str = "/work", **changes: Any
    ) -> ExecutionRequest:
        bundle = scan_into_bundle(self.folder, lambda digest, data: self.store.add(data), dated=True)
        self.store.commit_bundle(bundle.digest)
        self.sent = set()
        upload = CountedUpload(self.store, bundle.digest, path, own=True, sent=self.sent)
        return self.rig.request(
            *("sh", "-ec", script),
            params={"working_directory": path, "user": user},
            cache=get_cache_folder(self.rig.home, f"did:key:{owner}", user),
            copies=((path, upload.stream_archive),),
            project=upload,
            **changes,
        )

    def finish(self, request: ExecutionRequest) -> str:
        self.rig.docker.start(request)
        assert self.rig.ended(request.execution_id).exit_code == 0, self.rig.text(request.execution_id)
        return request.execution_id

    def run(self, script: str = "true", **options: Any) -> str:
        execution_id = self.finish(self.request(script, **options))
        output = self.rig.text(execution_id)
        self.rig.docker.remove(execution_id)
        return output

    def list_kept_files(self) -> set[str]:
        tops = self.rig.home.glob("work/volumes/*/.job-cache/projects/*/files")
        return {str(path.relative_to(top)) for top in tops for path in top.rglob("*") if not path.is_dir()}


@pytest.fixture
def project(rig: Rig) -> Project:
    return Project(rig)


@pytest.mark.ci
def test_run_copies_and_reads_back_only_what_has_changed(rig: Rig, project: Project) -> None:
    project.run()
    assert project.sent == ALL
    (project.folder / "train.sh").write_text("edited\n")
    script = (
        "touch -r data/a /tmp/time; echo DATA/A > data/a; touch -r /tmp/time data/a; "
        "mkdir -p out skipped; echo new > out/new; echo x > skipped/x; ln -s /etc/passwd link; "
        "umask 77; mkdir closed; echo inner > closed/inner; echo key > src/key; chown -R 5 closed"
    )
    execution_id = project.finish(project.request(script, default_rights=True))
    assert project.sent == {"train.sh"}
    assert set(rig.docker.list_unchanged_files(execution_id, "/work")) == ALL - {"data/a"}

    _, chunks, _ = rig.docker.open_changes(execution_id, "/work", b"skipped".__eq__)
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
        contents = {item.name: tar.extractfile(item).read() for item in tar if item.isfile()}  # type: ignore[union-attr]
        assert tar.getmember("work/link").linkname == "/etc/passwd"
        assert [tar.getmember(name).uid for name in ("work/out/new", "work/closed/inner")] == [0, 5]
    assert contents == {
        "work/data/a": b"DATA/A\n",
        "work/out/new": b"new\n",
        "work/closed/inner": b"inner\n",
        "work/src/key": b"key\n",
    }

    rig.docker.remove(execution_id)
    assert project.list_kept_files() == ALL - {"data/a"}
    assert project.run("cat data/a; ls").split() == ["data/a", "data", "src", "train.sh"]
    assert project.sent == {"data/a"}


def test_next_job_gets_the_results_in_place_unless_they_differ_from_a_copy(
    rig: Rig, project: Project
) -> None:
    plain, odd = {"data/a", "out/deep/same", "out/edited", "out/gone"}, {"1", "2", "setuid", "late"}
    script = (
        f"mkdir -p out/deep; for name in {' '.join(plain | odd)}; do echo $name. > $name; done; ln -f 1 2; "
        "chmod u+s setuid; echo secret > out/unstored; chmod 700 out/deep"
    )
    execution_id, read_at_ns = project.finish(project.request(script)), time.time_ns()
    (files,) = rig.home.glob("work/projects/*/files")
    for name in plain | odd:
        (project.folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(files / name, project.folder / name)
    stored = project.store.read_entries(upload_folder(project.store, project.folder))
    results = {f"/work/{name}": entry for entry in stored if (name := entry.path.decode()) in plain | odd}
    status = (files / "late").stat()
    (files / "late").write_text("LATE.\n")
    os.utime(files / "late", ns=(status.st_atime_ns, status.st_mtime_ns))
    rig.docker.remember_results(execution_id, results, read_at_ns)
    # The results may have to be stored once more.
    assert set(rig.docker.list_unchanged_files(execution_id, "/work")) == ALL - plain
    rig.docker.remove(execution_id)
    assert project.list_kept_files() == ALL | plain

    (project.folder / "out/edited").write_text("mine\n")
    (project.folder / "out/gone").unlink()
    output = project.run("cat data/a out/deep/same out/edited late; ls out; stat -c %a out/deep")
    assert output.split() == ["data/a.", "out/deep/same.", "mine", "late.", "deep", "edited", "755"]
    assert project.sent == {"out/edited", *odd}


def test_measuring_follows_no_folder_that_the_job_has_replaced_with_a_link(tmp_path: Path) -> None:
    folder = project_folder.ProjectFolder(tmp_path)
    for path in ("files/out/deep", "machine/deep/private"):
        (tmp_path / path).mkdir(parents=True)
    walk = folder.walk(project_folder.TOP)
    assert [next(walk)[0], next(walk)[0]] == [project_folder.TOP, "out"]

    (folder.files / "out").rename(tmp_path / "moved")
    (folder.files / "out").symlink_to(tmp_path / "machine")

    assert list(walk) == []


def test_kept_folder_is_reused_only_by_its_owner_and_until_a_boot(project: Project, monkeypatch) -> None:
    (project.folder / "pyproject.toml").touch()
    project.run()
    # uv builds today's sources only if the build file is new.
    project.run()
    assert project.sent == {"pyproject.toml"}

    project.run(owner="bob")
    assert project.sent >= ALL

    monkeypatch.setattr(project_folder, "read_boot_id", lambda: "the next one")
    project.run()
    assert project.sent >= ALL


def test_volume_inside_the_folder_keeps_its_files(rig: Rig, project: Project) -> None:
    (volume := rig.home / "volume").mkdir()
    volume.chmod(0o777)
    project.run()
    assert project.run("ls data; echo x > data/x", mounts=(Mount(volume, "/work/data"),)) == ""
    assert [path.name for path in volume.iterdir()] == ["x"]
