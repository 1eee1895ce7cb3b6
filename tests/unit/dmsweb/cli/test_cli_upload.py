"""Upload of files beside a compose file: it continues, sends only what changed, and names what is too large."""

from __future__ import annotations

import io
import mmap
import os
import shutil
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.bundle import Bundle, compute_chunk_digest, decode_chunk_frames
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES, FILE, FOLDER, LINK, NS, ROOT, BundleEntry
from deployments.spec.formats.selection.model import SelectionRequest
from deployments.spec.formats.selection.select import select_files
from dmsweb.cli.common.output import Output
from dmsweb.client.files import change_times, scan
from dmsweb.client.files import upload as uploading
from dmsweb.client.files.change_times import TICK_NS
from dmsweb.client.files.compose import translate_compose_files
from dmsweb.client.files.scan import TreeWalker, scan_into_bundle
from dmsweb.client.files.selection.local_folder import LocalFolder
from dmsweb.client.files.selection.upload import UploadOptions, select_upload
from dmsweb.client.files.uploads import Uploads
from dmsweb.home import Home
from tests.support.services import wait_for
from tests.support.storage.file_store import read_files
from workers.storage.files.store import BundleStore


class Played:
    """A site with a store, and the session that calls it. The connection breaks after some bodies."""

    output = Output()

    def __init__(self, store: BundleStore) -> None:
        self.store = store
        self.home = Home(store.root.with_name("home"))
        self.calls: list[str] = []
        self.bodies: list[bytes] = []
        self.breaks_after = 1_000
        self.client = self

    def call(self, path: str, payload: Mapping[str, Any]) -> dict[str, Any]:
        self.calls.append(path.rpartition("/")[2])
        if path.endswith("missing"):
            return {"Missing": self.store.list_missing_chunks(payload["Parts"])}
        return {"Type": self.store.commit_bundle(payload["Bundle"]).type}

    def open_transfer(self, path: str, *, body: Iterable[bytes], size: int) -> io.BytesIO:
        data = b"".join(body)
        assert len(data) == size
        if len(self.bodies) >= self.breaks_after:
            raise Refusal("connection_lost", "the connection broke")
        assert size <= NUMBERS.files_request_max_bytes
        self.bodies.append(data)
        for part in decode_chunk_frames(data):
            self.store.add(part)
        return io.BytesIO()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    top = tmp_path / "top"
    top.mkdir()
    (top / "large").write_bytes(os.urandom(6 * BUNDLE_CHUNK_BYTES))
    for number in range(300):
        (top / f"{number}.txt").write_text(f"text {number}")
    return top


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


class Laptop:
    """Uploads a folder to a site, and notes which files it reads. Any file system counts as reliable."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.site = folder, Played(BundleStore(folder.with_name("store")))
        self.read: list[str] = []
        self.after_reading: Callable[[str], object] = lambda name: None
        read_content = scan._SectionReader._read_content

        def note_reading(reader: Any, file: Any) -> Any:
            content = read_content(reader, file)
            self.read.append(Path(os.fsdecode(file.name)).name)
            self.after_reading(self.read[-1])
            return content

        monkeypatch.setattr(scan._SectionReader, "_read_content", note_reading)
        monkeypatch.setattr(change_times, "has_reliable_change_times", lambda place, device: True)

    def upload(self, site: Any = None) -> dict[str, bytes]:
        """Return the files as the site has them."""
        site = site or self.site
        wait_for(self._is_settled, what="the next tick of the clock", every_s=0.01)
        self.read.clear(), site.calls.clear(), site.bodies.clear()
        digest, _ = uploading.upload_or_fetch_folder(site, select_upload(site, self.folder, UploadOptions()))
        return read_files(site.store, digest)

    def _is_settled(self) -> bool:
        return time.time_ns() - max(path.lstat().st_ctime_ns for path in self.folder.iterdir()) > TICK_NS

    def read_files(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.folder.iterdir()}


@pytest.fixture
def laptop(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Laptop:
    laptop = Laptop(folder, monkeypatch)
    laptop.upload()
    return laptop


def overwrite_keeping_size_and_time(path: Path) -> None:
    before = path.stat()
    path.write_bytes(os.urandom(before.st_size))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def test_unchanged_folder_is_neither_read_nor_sent(laptop: Laptop) -> None:
    assert laptop.upload() == laptop.read_files()
    assert (laptop.read, laptop.site.bodies, laptop.site.calls) == ([], [], ["complete"])
    (cache,) = laptop.site.home.path("hashes").iterdir()
    assert b"text 1" not in cache.read_bytes() and cache.stat().st_mode & 0o777 == 0o600


def test_edit_reads_one_section_and_no_large_neighbour(laptop: Laptop) -> None:
    laptop.upload()  # the record of the large file outlasts a scan that does not need it
    (laptop.folder / "large.txt").write_text("new")
    assert laptop.upload() == laptop.read_files()
    assert "large" not in laptop.read and len(laptop.read) < 200
    assert len(laptop.site.bodies) == 1 and laptop.site.calls == ["complete"]


@pytest.mark.parametrize("name", ["7.txt", "large"])
def test_edit_that_keeps_size_and_time_is_uploaded(laptop: Laptop, name: str) -> None:
    overwrite_keeping_size_and_time(laptop.folder / name)
    assert laptop.upload() == laptop.read_files()


@pytest.mark.parametrize("name", ["7.txt", "large"])
def test_edit_during_the_scan_is_in_the_next_upload(laptop: Laptop, name: str) -> None:
    (laptop.folder / name).touch()
    laptop.after_reading = lambda read: read == name and overwrite_keeping_size_and_time(laptop.folder / name)
    assert laptop.upload() != laptop.read_files()
    laptop.after_reading = lambda read: None
    assert laptop.upload() == laptop.read_files()


def test_writes_through_mmap_are_uploaded(laptop: Laptop) -> None:
    with (laptop.folder / "large").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        for text in (b"first", b"again"):  # the second write to a page changes no time
            memory[:5] = text
            assert laptop.upload()["large"].startswith(text)


def test_file_that_is_deleted_or_becomes_a_link_after_the_selection_is_not_sent(laptop: Laptop) -> None:
    site: Any = laptop.site
    for name in ("7.txt", "8.txt"):
        (laptop.folder / name).touch()
    uploads = [select_upload(site, laptop.folder, UploadOptions()) for _ in range(2)]
    (laptop.folder / "7.txt").unlink()
    assert (
        read_files(site.store, uploading.upload_or_fetch_folder(site, uploads[0])[0]) == laptop.read_files()
    )
    (laptop.folder / "8.txt").unlink()
    (laptop.folder / "8.txt").symlink_to(__file__)
    with pytest.raises(Refusal, match=r"8\.txt"):
        uploading.upload_or_fetch_folder(site, uploads[1])


@pytest.mark.parametrize(
    ("changed_ns", "is_settled"),
    [(-NS // 100, False), (-NS // 10, True), (-3 * NS // 2, False), (-5 * NS // 2, True), (NS, False)],
    ids=["same tick", "earlier tick", "whole seconds", "earlier seconds", "future"],
)
def test_file_is_remembered_only_after_its_clock_has_moved_on(
    folder: Path, monkeypatch: pytest.MonkeyPatch, changed_ns: int, is_settled: bool
) -> None:
    now_ns = 1_000 * NS + NS // 2
    monkeypatch.setattr(change_times, "time", Mock(time_ns=lambda: now_ns))
    monkeypatch.setattr(change_times, "has_reliable_change_times", lambda place, device: True)
    with (folder / "large").open("rb") as file:
        status = Mock(st_ctime_ns=now_ns + changed_ns)
        assert change_times.ChangeTimes().is_settled(b"large", status, file.fileno()) is is_settled


@pytest.mark.parametrize(
    ("platform", "kind", "is_reliable"),
    [("linux", "xfs", True), ("win32", "xfs", False)]
    + [("linux", kind, False) for kind in ("9p", "vfat", "nfs4", "fuse.sshfs", "tmpfs")],
)
def test_only_known_file_systems_have_reliable_change_times(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, platform: str, kind: str, is_reliable: bool
) -> None:
    mounts = f"a /my\\040disk autofs rw\nb /my\\040disk {kind} rw\nc / ext4 rw\nd /my\\040disk/a ext4 rw\n"
    (tmp_path / "mounts").write_text(mounts)
    monkeypatch.setattr(change_times, "MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr(change_times, "sys", Mock(platform=platform))
    assert change_times.has_reliable_change_times(b"/my disk/ab", 1) is is_reliable


def test_files_without_reliable_change_times_are_always_read(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(change_times, "has_reliable_change_times", lambda place, device: False)
    shutil.rmtree(laptop.site.home.root)
    laptop.upload(), laptop.upload()
    assert len(laptop.read) == 301 and not laptop.site.bodies


@pytest.mark.parametrize("damage", [lambda data: data[:-9], lambda data: data.replace(b"7.txt", b"7.txx")])
def test_damaged_cache_is_not_used(laptop: Laptop, damage: Callable[[bytes], bytes]) -> None:
    (cache,) = laptop.site.home.path("hashes").iterdir()
    cache.write_bytes(damage(cache.read_bytes()))
    assert laptop.upload() == laptop.read_files() and not laptop.site.bodies


def test_slower_of_two_uploads_leaves_a_usable_cache(laptop: Laptop) -> None:
    def overtake(name: str) -> None:
        laptop.after_reading = lambda read: None
        overwrite_keeping_size_and_time(laptop.folder / "large")
        laptop.upload()

    (laptop.folder / "large").touch()
    laptop.after_reading = lambda name: name == "large" and overtake(name)
    laptop.upload()
    assert laptop.upload() == laptop.read_files()


def test_chunks_that_the_site_lacks_are_sent_again(laptop: Laptop, tmp_path: Path) -> None:
    lost = compute_chunk_digest((laptop.folder / "large").read_bytes()[:BUNDLE_CHUNK_BYTES])
    next(laptop.site.store.root.rglob(lost)).unlink()
    assert laptop.upload() == laptop.read_files()
    assert sum(map(len, laptop.site.bodies)) == BUNDLE_CHUNK_BYTES + 4
    assert laptop.upload(Played(BundleStore(tmp_path / "another site"))) == laptop.read_files()
    laptop.site.store.clean((), -1)
    assert laptop.upload() == laptop.read_files()


def test_site_parses_only_the_changed_sections(laptop: Laptop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BundleEntry, "parse", parse := Mock(wraps=BundleEntry.parse))
    (laptop.folder / "7.txt").write_text("edited")
    laptop.upload()
    assert 0 < parse.call_count < 150


def test_cached_section_is_validated_again_behind_another_entry(laptop: Laptop) -> None:
    store = laptop.site.store

    def commit(*sections: list[BundleEntry]) -> None:
        names = store.add_all([b"".join(entry.to_json_line() for entry in section) for section in sections])
        store.commit_bundle(store.add(Bundle(FOLDER, sum(map(len, sections)), 0, tuple(names)).document()))

    top, inner = BundleEntry(ROOT, FOLDER), [BundleEntry(b"a/b", FILE)]
    commit([top, BundleEntry(b"a", FOLDER)], inner)
    with pytest.raises(Refusal, match="lies in no folder"):
        commit([top, BundleEntry(b"a", LINK, to=b".")], inner)
    with pytest.raises(Refusal, match="out of order"):
        commit([top, BundleEntry(b"a", FOLDER)], inner, inner)


def test_sections_beyond_the_limit_share_their_chunk(laptop: Laptop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan, "SEPARATE_SECTIONS_MAX", 1)
    assert len(scan_into_bundle(laptop.folder).bundle.list) == 2
    assert laptop.upload() == laptop.read_files()
