"""Work on files below one folder: what is seen, copied and changed, and that nothing leads out of the folder."""

import io
import json
import os
import shutil
import stat
import subprocess
import sys
import tarfile
import threading
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from deployments.browse.rules import decode_text_preview, detect_image_type, parse_table_preview
from deployments.formats.archives import make_root_renamer, open_chunk_stream
from deployments.models import Allocation, ResultsVersion
from deployments.results.reader import ResultsReader
from deployments.worker_interfaces import ExecCommand
from tests.support.executors.waiting import wait_until
from tests.support.rows import make_spec_document
from tests.support.services import wait_for
from workers.browse.local_process import (
    FileProcess,
    build_program_argument,
    build_program_source,
)
from workers.browse.packer import pack_tree_path, read_finished_file
from workers.browse.program import inspect_tree_path
from workers.browse.space import Space
from workers.browse.tree import FileOperationError, Tree
from workers.browse.unpacker import UnpackOptions, unpack_into_tree
from workers.docker.browse import browse_host_folder
from workers.docker.engine import Engine
from workers.results.browsing import open_results_terminal
from workers.results.builder import ResultsBuilder, import_archive
from workers.results.store import ResultsStore

pytestmark = pytest.mark.ci


def tree(root: Path) -> Tree:
    return Tree(os.open(root, os.O_RDONLY | os.O_DIRECTORY))


def unpacked(root: Tree, path: str, archive: io.BytesIO, **rules: Any) -> dict[str, int]:
    return unpack_into_tree(root, path, archive, UnpackOptions(**rules), pytest.fail)


def facts(root: Path) -> dict[str, Any]:
    """Return mode, size or target, and content of everything below a folder."""
    found = {}
    for path in sorted(root.rglob("*")):
        status = path.lstat()
        held: Any = path.readlink() if path.is_symlink() else path.read_bytes() if path.is_file() else None
        found[str(path.relative_to(root))] = (status.st_mode, held, status.st_mtime_ns)
    return found


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with everything that a copy may lose."""
    made = tmp_path / "there"
    (made / "empty").mkdir(parents=True)
    (made / "deep" / ("x" * 150) / ("y" * 150)).mkdir(parents=True)
    (made / "deep" / ("x" * 150) / ("y" * 150) / "end").write_text("far away")
    (made / "run.sh").write_text("#!/bin/sh\n")
    (made / "run.sh").chmod(0o751)
    (made / "secret").write_bytes(os.urandom(700_001))
    (made / "secret").chmod(0o600)
    os.utime(made / "secret", (1, 1_000_000_000))
    (made / "nothing").touch()
    (made / os.fsdecode(b"caf\xe9")).write_text("a name in another encoding")
    (made / "here").symlink_to("run.sh")
    (made / "nowhere").symlink_to("/no/such/file")
    os.link(made / "secret", made / "same")
    (made / "empty").chmod(0o700)
    os.utime(made / "empty", (1, 1_100_000_000))
    return made


def test_copied_tree_is_exact_and_readable_by_other_tar_programs(folder: Path, tmp_path: Path) -> None:
    left_out: list[str] = []
    told, chunks = pack_tree_path(tree(tmp_path), "/there", left_out.append)
    archive = b"".join(chunks)
    assert (told["type"], told["name"], left_out) == ("folder", "there", [])
    (tmp_path / "ours").mkdir()
    unpacked(tree(tmp_path), "/ours", io.BytesIO(archive))
    assert facts(tmp_path / "ours" / "there") == facts(folder)
    assert (tmp_path / "ours/there/same").samefile(tmp_path / "ours/there/secret")
    (tmp_path / "theirs").mkdir()
    subprocess.run(["tar", "xp", "-C", tmp_path / "theirs"], input=archive, check=True)
    assert facts(tmp_path / "theirs" / "there") == facts(folder)
    made = subprocess.run(
        ["tar", "c", "--posix", "-C", tmp_path, "there"], capture_output=True, check=True
    ).stdout
    # A name that does not exist replaces the first one.
    unpacked(tree(tmp_path), "/other", io.BytesIO(made))
    assert facts(tmp_path / "other") == facts(folder)
    # `/.` is only what is in the folder.
    _, chunks = pack_tree_path(tree(tmp_path), "/there/.", left_out.append)
    unpacked(tree(tmp_path), "/new", io.BytesIO(b"".join(chunks)))
    assert facts(tmp_path / "new") == facts(folder)


def test_symlinks_resolve_only_inside_the_root(folder: Path, tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("not for you")
    (folder / "up").symlink_to("../../outside")
    (folder / "top").symlink_to("/")
    (folder / "absolute").symlink_to("/run.sh")
    (folder / "loop").symlink_to("loop")
    root = tree(folder)
    assert inspect_tree_path(root, "/absolute", 0, 0)["size"] == 10
    assert inspect_tree_path(root, "/top/../top/deep/../run.sh", 0, 0)["type"] == "file"
    for path in ("/up", "/../outside", "/top/../../outside", "/loop", "/run.sh/x", "/nothing/at/all"):
        with pytest.raises(FileOperationError, match="does not exist|too many links"):
            inspect_tree_path(root, path, 0, 0)


def archive_of(*entries: tuple[str, str, str]) -> io.BytesIO:
    """Return an archive of (name, type, content or target)."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as tar:
        for name, kind, held in entries:
            info = tarfile.TarInfo(name)
            info.type = {"file": tarfile.REGTYPE, "link": tarfile.SYMTYPE, "same": tarfile.LNKTYPE}[kind]
            info.mode = 0o4755
            if kind == "file":
                info.size = len(held)
            else:
                info.linkname = held
            tar.addfile(info, io.BytesIO(held.encode()) if kind == "file" else None)
    file.seek(0)
    return file


@pytest.mark.parametrize(
    "entries",
    [
        [("../out", "file", "x")],
        [("a/../../out", "file", "x")],
        [("way", "link", ".."), ("way/out", "file", "x")],
        [("way", "link", "/"), ("way/tmp/out", "file", "x")],
        [("same", "same", "../outside")],
        [("way", "link", ".."), ("same", "same", "way/outside")],
    ],
)
def test_an_archive_cannot_leave_its_folder(tmp_path: Path, entries: list[tuple[str, str, str]]) -> None:
    (tmp_path / "outside").write_text("as it was")
    (tmp_path / "in").mkdir()
    with pytest.raises(FileOperationError):
        unpacked(tree(tmp_path), "/in", archive_of(*entries))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["in", "outside"]
    assert [path.name for path in (tmp_path / "in").iterdir() if not path.is_symlink()] == []


def test_file_is_replaced_atomically_and_a_broken_archive_is_reported(tmp_path: Path) -> None:
    (tmp_path / "kept").write_text("before")
    (tmp_path / "elsewhere").write_text("untouched")
    (tmp_path / "link").symlink_to("elsewhere")
    whole = archive_of(("link", "file", "after"), ("kept", "file", "y" * 5_000)).getvalue()
    damaged = whole[:1_024] + b"x" * 512 + whole[1_536:]
    # The second file is incomplete, missing, or hidden behind a damaged header.
    for broken in (whole[:3_000], whole[:1_024], damaged):
        with pytest.raises(FileOperationError, match="broken"):
            unpacked(tree(tmp_path), "/", io.BytesIO(broken))
        assert (tmp_path / "kept").read_text() == "before"
    assert ((tmp_path / "link").read_text(), (tmp_path / "elsewhere").read_text()) == ("after", "untouched")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["elsewhere", "kept", "link"]
    with pytest.raises(FileOperationError, match="kept does not fit: there is room for 5,004 bytes"):
        unpacked(tree(tmp_path), "/", io.BytesIO(whole), space=Space(5_004, "there is room for 5,004 bytes"))
    told = unpacked(tree(tmp_path), "/", io.BytesIO(whole))
    assert told == {"files": 2, "bytes": 5_005, "replaced": 2}
    assert stat.S_IMODE((tmp_path / "kept").stat().st_mode) == 0o755


def test_a_file_that_shrinks_while_it_is_copied_replaces_nothing(tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(os.urandom(2_000_000))
    (tmp_path / "target").write_text("the only copy")
    _, chunks = pack_tree_path(tree(tmp_path), "/source", pytest.fail)
    sent = [next(chunks), next(chunks)]
    os.truncate(tmp_path / "source", 0)
    with pytest.raises(FileOperationError, match="became shorter"):
        sent.extend(chunks)
    with pytest.raises(FileOperationError, match="broken"):
        unpacked(tree(tmp_path), "/target", io.BytesIO(b"".join(sent)))
    assert (tmp_path / "target").read_text() == "the only copy"


def test_copy_of_a_job_has_only_finished_files(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out/a-rewritten.pt").write_bytes(b"1" * 600_000)
    (tmp_path / "out/closed.pt").write_bytes(b"\0")
    left_out: list[str] = []
    with ExitStack() as writers:
        for name, data in {
            "last.pt": b"\0\n",
            "half.json": b"{",
            "table.csv": b"1,2\n",
            "a.log": b"x",
        }.items():
            writers.enter_context((tmp_path / "out" / name).open("wb", buffering=0)).write(data)
        _, chunks = pack_tree_path(tree(tmp_path), "/out", left_out.append, settle_s=0.02)
        sent = [next(chunks) for _ in range(3)]
        (tmp_path / "out/a-rewritten.pt").write_bytes(b"2" * 600_001)
        sent.extend(chunks)
    assert unpacked(tree(tmp_path), "/copy", io.BytesIO(b"".join(sent)))["files"] == 3
    assert sorted(path.name for path in (tmp_path / "copy").iterdir()) == ["a.log", "closed.pt", "table.csv"]
    assert left_out == [
        "out/a-rewritten.pt changed while it was read; try again",
        "out/half.json is still being written; try again later",
        "out/last.pt is still being written; try again later",
    ]


def copy_while(tmp_path: Path, change, settle_s: float = 0.001) -> tuple[dict[str, int], list[str]]:
    """Copy a job's checkpoint, and change its folder after the first chunk. Return the sizes, and what is left out."""
    (step := tmp_path / "out/step-1").mkdir(parents=True)
    (step / "model").write_bytes(bytes(1_200_000))
    (step / "optimizer").write_bytes(b"\0")
    wait_until(lambda: time.time() - step.stat().st_ctime > 0.05, "the save is over")
    left_out: list[str] = []
    _, chunks = pack_tree_path(tree(tmp_path), "/out", left_out.append, settle_s=settle_s)
    sent = [next(chunks) for _ in range(4)]
    change(step)
    unpacked(tree(tmp_path), "/copy", io.BytesIO(b"".join([*sent, *chunks])))
    return {path.name: path.stat().st_size for path in (tmp_path / "copy/step-1").iterdir()}, left_out


def test_checkpoint_that_is_deleted_during_a_copy_arrives_whole(tmp_path: Path) -> None:
    assert copy_while(tmp_path, shutil.rmtree) == ({"model": 1_200_000, "optimizer": 1}, [])


def test_copy_names_a_deleted_file_that_it_could_not_open_in_time(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("workers.browse.walker.OPEN_AHEAD_MAX", 0)
    assert copy_while(tmp_path, shutil.rmtree)[1] == [
        "out/step-1/optimizer was deleted during the copy; try again"
    ]


def test_file_that_is_rewritten_during_a_copy_does_not_cost_the_others(tmp_path: Path) -> None:
    assert copy_while(tmp_path, lambda step: (step / "model").write_bytes(b"new")) == (
        {"optimizer": 1},
        ["out/step-1/model changed while it was read; try again"],
    )


def test_copy_gets_the_rest_of_a_save_that_was_under_way(tmp_path: Path) -> None:
    sizes, left_out = copy_while(tmp_path, lambda step: (step / "config").write_text("{}"), settle_s=60)
    assert (sizes, left_out) == ({"model": 1_200_000, "optimizer": 1, "config": 2}, [])


def test_download_of_one_file_lacks_its_end_if_the_job_rewrites_it(tmp_path: Path) -> None:
    (tmp_path / "model").write_bytes(b"old")
    with (tmp_path / "model").open("rb") as file:
        size, chunks = read_finished_file(file.fileno(), "/model", 0.001)
        (tmp_path / "model").write_bytes(b"longer")
        sent: list[bytes] = []
        with pytest.raises(FileOperationError, match="changed while it was read"):
            sent.extend(chunks)
    assert (size, b"".join(sent)) == (3, b"")


def test_file_program_runs_standalone_from_its_source_text(folder: Path) -> None:
    argument = build_program_argument(ExecCommand(files="look", argv=("/run.sh", "0", "0")), root=str(folder))
    line = [sys.executable, "-I", "-S", "-c", build_program_source(), argument]
    assert json.loads(subprocess.run(line, capture_output=True, check=True, cwd="/").stdout)["size"] == 10


def ask(root: Path, act: str, *words: str, data: bytes = b"") -> tuple[bytes, bytes, int]:
    """Run the program as the site does."""
    files = FileProcess(build_program_argument(ExecCommand(files=act, argv=words), root=str(root)))
    out = {"stdout": b"", "stderr": b""}
    feeding = threading.Thread(target=lambda: (files.write(data), files.close_input()))
    feeding.start()
    try:
        while (piece := files.read()) is not None:
            out[piece[0]] += piece[1]
        return out["stdout"], out["stderr"], files.wait()
    finally:
        feeding.join()
        files.close()


def test_file_program_prints_a_json_header_and_then_the_content(folder: Path) -> None:
    line, _, rest = ask(folder, "read", "/secret", "0", "0")[0].partition(b"\n")
    assert b'"bytes": 700001' in line and rest == (folder / "secret").read_bytes()
    assert ask(folder, "read", "/secret", "5", "3")[0].endswith(b"\n" + (folder / "secret").read_bytes()[5:8])
    out, _, code = ask(folder, "look", "/", "1", "2")
    assert b'"total": 9' in out and b'"name": "empty"' in out and code == 0
    out, _, code = ask(folder, "read", "/deep", "0", "0")
    assert (out, code) == (b'{"error": {"code": "not_a_file", "detail": "/deep is no file"}}\n', 1)
    assert ask(folder, "folder", "/made")[2] == ask(folder, "delete", "/deep")[2] == 0
    assert (folder / "made").is_dir() and not (folder / "deep").exists()
    assert b"cannot be deleted" in ask(folder, "delete", "/")[0]
    sent = ask(folder, "unpack", "/made/", data=archive_of(("new", "file", "content")).getvalue())
    assert sent == (b'{"files": 1, "bytes": 7}\n', b"", 0)
    assert (folder / "made/new").read_text() == "content"


def test_new_folders_are_readable_by_others_despite_the_umask_of_the_site(tmp_path: Path) -> None:
    umask = os.umask(0o077)
    try:
        # A browser names only the files of a folder that was picked.
        ask(tmp_path, "unpack", "/", data=archive_of(("site/css/main.css", "file", "a {}")).getvalue())
        ask(tmp_path, "folder", "/made")
    finally:
        os.umask(umask)
    assert {stat.S_IMODE((tmp_path / name).stat().st_mode) for name in ("site", "site/css", "made")} == {
        0o755
    }


def store_version(tmp_path: Path) -> ResultsReader:
    """Return the results of a job that has written the folder /there."""
    store, (_, chunks) = ResultsStore(tmp_path / "store"), pack_tree_path(tree(tmp_path), "/there", [].append)
    with ResultsBuilder(store) as builder:
        import_archive(builder, open_chunk_stream(chunks), make_root_renamer(b"0"))
        digest = builder.finish(["/there"]).digest
    job = Allocation(spec=make_spec_document())
    return ResultsReader(
        store, ResultsVersion(allocation=job, digest=digest, paths=["/there"], places=["/there"])
    )


def test_stored_results_are_read_like_files(folder: Path, tmp_path: Path) -> None:
    reader = store_version(tmp_path)

    def kept(act: str, *words: str) -> tuple[dict[str, Any], bytes]:
        files = open_results_terminal(reader, ExecCommand(files=act, argv=words))
        out = b"".join(chunk for _, chunk in iter(files.read, None))
        files.close()
        line, _, rest = out.partition(b"\n")
        return json.loads(line), rest

    assert [one["name"] for one in kept("look", "/", "0", "5")[0]["entries"]] == ["there"]
    seen = kept("look", "/there", "0", "50")[0]
    there = inspect_tree_path(tree(folder), "/", 0, 50)
    assert seen["total"] == there["total"] == 9
    for one, same in zip(seen["entries"], there["entries"], strict=True):
        if same.get("to", "").startswith(("/", "..")):
            same["changed"] = int(reader.version.taken_at.timestamp())
        assert one == same | ({} if one["type"] == "file" else {"size": 0})
    assert kept("read", "/there/same", "0", "0")[1] == (folder / "secret").read_bytes()
    assert kept("read", "/there/deep", "0", "0")[0]["error"]["code"] == "not_a_file"
    assert kept("look", "/the", "0", "0")[0]["error"]["code"] == "not_found"
    assert kept("delete", "/there")[0]["error"]["code"] == "ended"
    unpacked(tree(tmp_path), "/alone", io.BytesIO(kept("pack", "/there/secret")[1]))
    assert (tmp_path / "alone").read_bytes() == (folder / "secret").read_bytes()
    for path, name in (("/there", "back"), ("/there/.", "again")):
        told, archive = kept("pack", path)
        assert told["type"] == "folder"
        unpacked(tree(tmp_path), f"/{name}", io.BytesIO(archive))
        arrived, written = facts(tmp_path / name), facts(folder)
        assert arrived.pop("nowhere")[:2] == written.pop("nowhere")[:2]  # a link that leads out has no time
        assert arrived == written


def test_copy_of_incomplete_results_fails(folder: Path, tmp_path: Path) -> None:
    reader = store_version(tmp_path)
    for path, code in (("/there", 1), ("/there/run.sh", 0)):
        files = open_results_terminal(
            reader, ExecCommand(files="pack", argv=(path,)), missing=["1 is missing"]
        )
        said = b"".join(chunk for name, chunk in iter(files.read, None) if name == "stderr")
        assert (files.wait(), said) == (code, b"1 is missing\n" * code)
        files.close()


def test_abandoned_file_operation_ends_its_thread(tmp_path: Path) -> None:
    with (tmp_path / "large").open("wb") as file:
        file.truncate(1 << 40)
    files = FileProcess(
        build_program_argument(ExecCommand(files="read", argv=("/large", "0", "0")), root=str(tmp_path))
    )
    assert files.read() is not None
    waiting = threading.Thread(target=lambda: [None for _ in iter(files.read, None)])
    waiting.start()
    files.close()
    waiting.join(10)
    assert not waiting.is_alive()


def test_file_preview_decodes_text_and_tables() -> None:
    assert decode_text_preview("größer".encode()[:3], whole=False) == "gr"
    assert decode_text_preview("größer".encode()[:3], whole=True) is None
    assert decode_text_preview(b"\x00\x01", whole=True) is None
    assert parse_table_preview("a;b\n1;2\n", "x.csv") == [["a", "b"], ["1", "2"]]
    assert parse_table_preview("a\tb\n", "x.TSV") == [["a", "b"]]
    assert parse_table_preview("a,b", "x.txt") is None
    assert detect_image_type(b"\x89PNG\r\n\x1a\n....") == "image/png"
    assert detect_image_type(b"<svg onload='alert(1)'>") == detect_image_type(b"<html>") == ""


def test_file_swapped_after_its_check_is_not_opened(tmp_path: Path) -> None:
    (tmp_path / "note").write_text("text")
    with Tree(os.open(tmp_path, os.O_RDONLY)) as tree:
        place = tree.require_entry("note")
        (tmp_path / "note").unlink()
        os.mkfifo(tmp_path / "note")
        with pytest.raises(FileOperationError, match="is being changed"):
            place.open()


def build_file_archive(name: str, content: bytes) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = len(content)
    return info.tobuf() + content + bytes(-len(content) % 512 + 1024)


@pytest.mark.parametrize("runner", ["process", "container"])
def test_closed_upload_leaves_no_part_file(
    tmp_path: Path, runner: str, request: pytest.FixtureRequest
) -> None:
    (tmp_path / "rows").write_text("old")
    command = ExecCommand(files="unpack", argv=("/",))
    if runner == "container":
        request.getfixturevalue("docker_client")
        upload = browse_host_folder(Engine(), tmp_path, command)
    else:
        upload = FileProcess(build_program_argument(command, root=str(tmp_path)))
    upload.write(build_file_archive("rows", bytes(4 << 20))[: 2 << 20])
    wait_for(lambda: list(tmp_path.glob(".dms-*")), what="the part file", every_s=0.02)
    upload.close()
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("rows", "old")]


def test_upload_counts_replaced_files_and_removes_stale_part_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    part = tmp_path / ".dms-0123456789abcdef"
    for path in (part, tmp_path / ".dms-mine"):
        path.touch()
    archive = build_file_archive("rows", b"new")
    assert unpacked(tree(tmp_path), "/", io.BytesIO(archive)) == {"files": 1, "bytes": 3}
    assert part.exists()  # another upload may still be writing it
    monkeypatch.setattr("workers.browse.unpacker.PART_STALE_S", -1)
    assert unpacked(tree(tmp_path), "/", io.BytesIO(archive))["replaced"] == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == [".dms-mine", "rows"]


def test_secret_is_listed_but_not_returned_under_any_name(tmp_path: Path) -> None:
    (tmp_path / "run/secrets").mkdir(parents=True)
    (tmp_path / "run/secrets/key").write_text("made-up-key")
    (tmp_path / "run/pid").write_text("ordinary")
    (tmp_path / "link").symlink_to("/run/secrets")
    (tmp_path / "twin").hardlink_to(tmp_path / "run/secrets/key")

    def run(action: str, *words: str) -> bytes:
        command = ExecCommand(files=action, argv=words, withheld=("/missing", "/run/secrets"))
        with closing(FileProcess(build_program_argument(command, root=str(tmp_path)))) as process:
            return b"".join(chunk for _, chunk in iter(process.read, None))

    for path in ("/run/secrets/key", "/link/key", "/twin", "/run/../run/secrets//key"):
        for output in (run("read", path, "0", "0"), run("pack", path)):
            assert json.loads(output)["error"]["code"] == "withheld"
    assert json.loads(run("look", "/link", "0", "9"))["entries"][0]["name"] == "key"
    archive = run("pack", "/")
    assert (b"made-up-key" in archive, b"ordinary" in archive, b"is a secret" in archive) == (
        False,
        True,
        True,
    )
