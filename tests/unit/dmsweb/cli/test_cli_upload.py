"""Upload of files beside a compose file: it continues, sends only what changed, and names what is too large."""

import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import compute_chunk_digest, decode_chunk_frames
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.formats.ignore import IgnoreRules
from deployments.formats.selection.model import SelectionRequest
from deployments.formats.selection.select import select_files
from dmsweb.client.selection.local_folder import LocalFolder
from dmsweb.client.uploads import upload as uploading
from dmsweb.client.uploads.compose import translate_compose_files
from dmsweb.client.uploads.scan import TreeWalker, scan_into_bundle
from dmsweb.client.uploads.uploads import Uploads
from tests.support.storage.upload_site import Played, folder
from workers.uploads.store import BundleStore

__all__ = ["folder"]


def test_interrupted_upload_resumes(tmp_path: Path, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dmsweb.client.retry.RETRY_TIMEOUT_S", 0.0)
    monkeypatch.setattr(uploading, "GROUP_BYTES", BUNDLE_CHUNK_BYTES)
    site: Any = Played(BundleStore(tmp_path / "store"))
    site.breaks_after = 4
    with pytest.raises(Refusal, match="broke"):
        uploading.upload_path(site, folder, "top")
    site.breaks_after = 1_000
    found = uploading.upload_path(site, folder, "top")
    # At most one part came twice: the site is not asked again right after it has lacked one.
    assert found.bundle.size < sum(map(len, site.bodies)) < found.bundle.size + BUNDLE_CHUNK_BYTES + 200_000
    site.store.verify(found.digest)

    # A changed file sends only the part that it shares with its neighbours, and the list.
    (folder / "7.txt").write_text("another text")
    (folder / "new.txt").write_text("new")
    site.bodies.clear()
    assert uploading.upload_path(site, folder, "top").digest != found.digest
    assert sum(map(len, site.bodies)) < 100_000


def test_stored_chunks_are_not_uploaded_again_when_a_missing_group_comes_first(tmp_path, monkeypatch):
    monkeypatch.setattr(uploading, "GROUP_BYTES", 1)
    threads = Mock()
    monkeypatch.setattr(uploading, "ThreadPoolExecutor", lambda *_, **__: threads)
    site = Played(BundleStore(tmp_path / "store"))
    site.store.add(b"stored")
    sender = uploading.ChunkUploader(site, Mock())
    for chunk in (b"stored", b"new"):
        sender.add_chunk(compute_chunk_digest(chunk), chunk)
    for call in reversed(threads.submit.call_args_list):
        send, *arguments = call.args
        send(*arguments)
    assert [chunk for body in site.bodies for chunk in decode_chunk_frames(body)] == [b"new"]


def test_new_file_changes_only_nearby_chunks_of_the_file_list(tmp_path: Path) -> None:
    for number in range(2_000):
        (tmp_path / f"{number:04}").write_text(f"text {number}")
    parts: list[set[str]] = []
    for name in ("0", "05000", "9"):
        (tmp_path / name).write_text("new")
        parts.append(set())
        scan_into_bundle(tmp_path, lambda digest, data: parts[-1].add(digest))
    # The new chunk, its section of the list, and the bundle.
    assert len(parts[0]) > 10 and len(parts[1] - parts[0]) <= 4 and len(parts[2] - parts[1]) <= 4


def test_ignored_files_are_not_uploaded(tmp_path: Path) -> None:
    for name in ("a.pyc", "keep.py", "sub/b.pyc", "cache/x", "cache/deep/keep", "cache/deep/y", "data/cache"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    (tmp_path / ".dockerignore").write_text("*\n")
    (tmp_path / ".dmsignore").write_text("# comment\n\n**/*.pyc\n/cache/\n!cache/deep/keep\n.d*\n")
    ignored = select_files(LocalFolder(tmp_path), SelectionRequest())
    found = [os.fsdecode(entry.path) for entry in TreeWalker(tmp_path, ignored).walk()]
    assert found == [".", "cache", "cache/deep", "cache/deep/keep", "data", "data/cache", "keep.py", "sub"]


def test_file_that_changes_during_upload_is_named_in_the_error(tmp_path: Path, folder: Path) -> None:
    site: Any = Played(BundleStore(tmp_path / "store"))
    uploads = Uploads()
    uploads.folder = folder.parent
    uploads.pack_path("./top")
    (folder / "7.txt").write_text("text 8")
    with pytest.raises(Refusal, match=r"\./top changed while it was read"):
        uploads.upload(site)


def test_a_folder_that_is_too_large_is_named_with_its_size(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "files_beside_max_bytes", 1 << 20)
    uploads = Uploads()
    uploads.folder = folder.parent
    with pytest.raises(Refusal, match=r"\./top: it has 3\.01 MiB, and the limit is 1 MiB") as refusal:
        uploads.pack_path("./top")
    assert "volumes sync FOLDER NAME" in refusal.value.hint


def test_external_symlinks_and_special_files_are_skipped_and_reported(folder: Path) -> None:
    (folder / "out").symlink_to("/etc/passwd")
    (folder / "in").symlink_to("./large")
    os.mkfifo(folder / "pipe")
    found = scan_into_bundle(folder)
    assert found.left_out == [
        "'out' leads out of the folder, to '/etc/passwd'",
        "'pipe' is no file, folder or link",
    ]
    assert found.bundle.entries == 1 + 301 + 1


def test_link_that_ends_in_the_folder_travels_however_it_is_spelled(folder: Path) -> None:
    (folder / "links").mkdir()
    (folder / "links/absolute").symlink_to(folder / "large")
    (folder / "links/around").symlink_to(f"../../{folder.name}")

    links = {found.path: found.to for found in TreeWalker(folder, IgnoreRules()).walk() if found.to}

    assert links == {b"links/absolute": b"../large", b"links/around": b".."}


def test_changed_mtime_does_not_upload_content_again(tmp_path: Path, folder: Path) -> None:
    site: Any = Played(BundleStore(tmp_path / "store"))
    first = uploading.upload_path(site, folder, "top", dated=True)
    for path in folder.iterdir():
        os.utime(path, (5, 5))
    site.bodies.clear()
    second = uploading.upload_path(site, folder, "top", dated=True)
    sent = {compute_chunk_digest(part) for body in site.bodies for part in decode_chunk_frames(body)}
    assert second.digest != first.digest and sent == {second.digest, *second.bundle.list}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A folder with private files and only a .gitignore."""
    for name in (
        ".env",
        ".env.example",
        ".venv/bin/python",
        "api/.env.local",
        "out/a",
        "main.py",
        "Dockerfile",
    ):
        (tmp_path / "app" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "app" / name).write_text(name)
        os.utime(tmp_path / "app" / name, ns=(0, 1_700_000_000_250_000_000))
    (tmp_path / "app" / ".gitignore").write_text("out/\n")
    (tmp_path / "app" / "Dockerfile").write_text("FROM x\nCOPY . .")
    return tmp_path


def translated(project: Path, service: str, *include: str) -> Any:
    site: Any = Played(BundleStore(project / "store"))
    content = f"services: {{web: {{image: x, {service}}}}}".encode()
    return translate_compose_files(
        ["compose.yaml"], project, content=content, uploads=Uploads(site=site, include=include)
    ).ensemble


@pytest.mark.parametrize("service", ["build: ./app", "volumes: [./app:/app]", "volumes: ['./app:/app:ro']"])
def test_build_or_mount_is_refused_until_its_credentials_are_included(project: Path, service: str) -> None:
    with pytest.raises(Refusal, match=r"not sent unasked: \.env, api/\.env\.local"):
        translated(project, service, "app/main.py")
    assert translated(project, service, "app/.env", "app/api") == translated(project, service, "app")
    (project / ".dmsignore").write_text("!app/.env\n!app/api/.env.local")
    assert translated(project, service) == translated(project, service, "app")


def test_compose_file_may_mount_a_credential_by_its_name(project: Path) -> None:
    ensemble = translated(project, "volumes: ['./app/.env:/.env:ro']")
    (file,) = ensemble.allocations["web"].workload.document()["files"]
    assert file["bundle"] == scan_into_bundle(project / "app" / ".env", dated=True, owned=True).digest


def test_ignored_private_files_cause_no_warning(project: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (project / "app" / ".dockerignore").write_text("**/.env*\n.venv\n")
    translated(project, "build: ./app")
    assert not capfd.readouterr().err


def test_mounted_file_keeps_its_mtime(project: Path) -> None:
    ensemble = translated(project, "volumes: ['./app/main.py:/main.py:ro']")
    (file,) = ensemble.allocations["web"].workload.document()["files"]
    assert file["bundle"] == scan_into_bundle(project / "app" / "main.py", dated=True, owned=True).digest
