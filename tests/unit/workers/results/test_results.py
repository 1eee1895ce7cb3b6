"""Results of allocations: archives keep everything but their names, and what is missing is said."""

import io
import json
import os
import tarfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from deployments.formats.archives import END, ArchiveFilter, open_chunk_stream
from deployments.models import ResultsVersion
from deployments.results.reader import ResultsReader
from deployments.results.rules.descriptions import AttemptResults, Omission, OmissionKind
from tests.support.results import read_files
from workers.browse.packer import Packer
from workers.browse.tree import FOLDER, Tree
from workers.executors.base import Cause, ExecutorError
from workers.executors.process import archive as sandbox
from workers.results.builder import ResultsBuilder
from workers.results.held_executions import open_execution_packer
from workers.results.limits import ResultsLimit
from workers.results.saving import DiskFullError, ResultsCollector
from workers.results.store import ResultsStore

NAMES = st.text(st.characters(exclude_characters="/\0", exclude_categories=("Cs",)), min_size=1, max_size=60)
PATHS = st.lists(NAMES.filter(lambda name: name not in (".", "..")), min_size=1, max_size=6).map("/".join)


def packed(entries: list[tarfile.TarInfo], form: int) -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w", format=form) as tar:
        for entry in entries:
            tar.addfile(entry, io.BytesIO(b"x" * entry.size))
    return made.getvalue()


@given(
    st.lists(
        st.tuples(PATHS, st.sampled_from([tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.LNKTYPE])), max_size=8
    ),
    st.sampled_from([tarfile.PAX_FORMAT, tarfile.GNU_FORMAT]),
    PATHS,
)
def test_archiving_results_changes_only_entry_names(
    found: list[tuple[str, bytes]], form: int, folder: str
) -> None:
    entries = [tarfile.TarInfo("first")]
    for number, (path, kind) in enumerate(found):
        entry = tarfile.TarInfo(path)
        entry.type, entry.mode, entry.mtime, entry.uid = kind, 0o640 + number, 1_700_000_000 + number, number
        entry.size = 700 * number if kind == tarfile.REGTYPE else 0
        entry.linkname = "first" if kind == tarfile.LNKTYPE else ""
        entries.append(entry)
    above = f"{folder}/".encode()
    data = b"".join(
        ArchiveFilter(lambda name: above + name).filter_entries(open_chunk_stream([packed(entries, form)]))
    )
    with tarfile.open(fileobj=io.BytesIO(data + END), encoding="utf-8") as tar:
        seen = list(tar)
    assert [one.name for one in seen] == [f"{folder}/{one.name}" for one in entries]
    for one, before in zip(seen, entries, strict=True):
        assert (one.type, one.mode, one.mtime, one.uid, one.size) == (
            before.type,
            before.mode,
            before.mtime,
            before.uid,
            before.size,
        )
        assert one.linkname == (f"{folder}/{before.linkname}" if before.linkname else "")


class Played:
    """An executor with the folder of a sandbox. It does not answer the first time."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.asked = 0

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Iterator[bytes]]:
        self.asked += 1
        if self.asked == 1:
            raise ExecutorError(Cause.ENGINE_UNREACHABLE, "the engine is away", transient=True)
        return sandbox.open_sandbox_archive(cast(Any, SimpleNamespace(path=self.folder)), path)


def collect(executor, folder, *paths, withheld=(), limit=ResultsLimit(1 << 30), **options):  # noqa: B008 - frozen
    store = ResultsStore(folder / "store")
    with ResultsBuilder(store) as builder:
        collector = ResultsCollector(builder, store, lambda text: None, limit, withheld=withheld, **options)
        for path in paths:
            collector.add(executor, "execution", path)
        digest = builder.finish(paths).digest
    return collector, ResultsReader(
        store, ResultsVersion(digest=digest, paths=paths, places=collector.places)
    )


def test_secret_inside_a_named_folder_is_no_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 0)
    (tmp_path / "work/out").mkdir(parents=True)
    (tmp_path / "work/out/key").write_bytes(b"made-up-key")
    (tmp_path / "work/out/key.txt").write_bytes(b"ordinary")
    executor: Any = Played(tmp_path)
    executor.asked = 1
    _, reader = collect(executor, tmp_path, "out", withheld=("/work/out/key",))
    assert read_files(reader) == {"/work/out/key.txt": b"ordinary"}
    held = open_execution_packer(executor, "execution", "out", "out", ("/work/out/key",))
    archive = b"".join(chunk for _, chunk in iter(held.read, None))
    assert (b"made-up-key" in archive, b"ordinary" in archive) == (False, True)


def test_results_over_the_size_limit_are_left_out_and_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("workers.results.saving.PAUSE_S", 0.0)
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 0)
    inside = tmp_path / "work"
    (inside / "out" / "empty").mkdir(parents=True)
    (inside / "out" / "fits").write_bytes(fits := b"x" * (2 << 20))
    (inside / "out" / "large").hardlink_to(inside / "out" / "fits")
    (inside / "out" / "small").write_bytes(b"small")
    (inside / "model").write_bytes(b"model")
    executor: Any = Played(tmp_path)
    archive, reader = collect(executor, tmp_path, "out", "none", "model", limit=ResultsLimit(1 << 20))
    assert archive.places == ["/work/out", "", "/work/model"]
    assert archive.omissions == [
        Omission(
            "1 file of /work/out is missing: it may use 1 MiB of the machine's disk",
            OmissionKind.LOST,
            "/work/out",
        ),
        Omission("there is no /work/none, or it is outside of /work", OmissionKind.ABSENT, "none"),
    ]
    assert read_files(reader) == {
        "/work/out/fits": fits,
        "/work/out/small": b"small",
        "/work/model": b"model",
    }
    assert reader.entries[b"work/out/empty"].type == "folder"


@pytest.fixture
def work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working folder of a sandbox."""
    monkeypatch.setattr("workers.results.saving.PAUSE_S", 0.0)
    (tmp_path / "work" / "run3").mkdir(parents=True)
    return tmp_path / "work"


def stored(work: Path, *paths: str) -> tuple[list[str], list[str]]:
    """Return the names of these results, and what is missing."""
    archive, reader = collect(Played(work.parent), work.parent, *paths)
    names = [name.decode() for name, entry in reader.entries.items() if entry.mode]
    return names, [omission.text for omission in archive.omissions]


def test_symlinked_result_is_stored_as_its_target_content(work: Path) -> None:
    (work / "run3" / "model").write_text("weights")
    os.mkfifo(work / "run3" / "pipe")
    (work.parent / "state").write_text("of the node")
    for name, to in (("out", "/work/run3"), ("up", "../state"), ("top", "/")):
        (work / name).symlink_to(to)
    names, left_out = stored(work, "out", "up", "top")
    assert names == ["work/out", "work/out/model"]
    assert [text.partition(",")[0] for text in left_out] == ["there is no /work/up", "there is no /work/top"]


def test_huge_file_with_holes_does_not_cost_the_files_after_it(work: Path) -> None:
    class Skipping(Played):
        def open_changes(self, execution_id, folder, is_skipped):
            def pack():
                with Tree(os.open(work, FOLDER)) as tree:
                    packer = Packer(
                        tree,
                        print,
                        report_special_files=False,
                        is_skipped=lambda name: is_skipped(name.partition("/")[2].encode()),
                    )
                    yield from packer.pack(tree.require_entry("run3"), "run3")

            return folder, pack(), ()

    with (work / "run3/data.mdb").open("wb") as file:
        file.truncate(1 << 40)
    (work / "run3/model").write_text("weights")
    archive, reader = collect(Skipping(work.parent), work.parent, "/work/run3", can_wait=True)
    assert read_files(reader) == {"/work/run3/model": b"weights"}
    assert [omission.text.partition(":")[0] for omission in archive.omissions] == [
        "1 file of /work/run3 is missing"
    ]


def test_large_results_of_a_guest_leave_the_reserve_of_the_lender(work: Path, monkeypatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 0)
    monkeypatch.setattr("workers.results.saving.measure_free_bytes", lambda folder: 3 << 20)
    (work / "run3/model").write_bytes(bytes(2 << 20))
    assert not collect(Played(work.parent), work.parent, "run3", can_wait=True)[0].omissions
    with pytest.raises(DiskFullError):
        collect(Played(work.parent), work.parent, "run3", can_wait=True, limit=ResultsLimit(1 << 30, 2 << 20))


def test_the_number_of_results_is_bounded(work: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "results_max_count", 3)
    for name in "abcd":
        (work / "run3" / name).touch()
    names, left_out = stored(work, "run3")
    assert len(names) == 3
    assert left_out == ["the rest of /work/run3 is missing: results may have 3 files and folders"]


def test_omissions_are_judged_by_their_fields_and_not_by_their_sentences() -> None:
    omissions = (
        Omission("there is no room", OmissionKind.LOST, "/out"),
        Omission("nothing was written", OmissionKind.ABSENT, "/none"),
        Omission("still on the machine", OmissionKind.RETAINED, "/out"),
    )
    stored_data = json.dumps(AttemptResults(1, ("/out", "/logs", ""), omissions).document())
    left = AttemptResults.parse(json.loads(stored_data))
    assert left.omissions == omissions
    assert left.losses == left.list_losses_below("/out") == ["there is no room", "still on the machine"]
    assert (left.retained_paths, left.list_losses_below("/logs")) == (["/out"], [])


@pytest.mark.parametrize("facts", [[{"kind": "of a later release"}], [7], "nonsense", []])
def test_omission_with_unusable_facts_counts_as_a_loss(facts: object) -> None:
    assert AttemptResults.parse({"left_out": ["it is gone"], "omissions": facts}).losses == ["it is gone"]


def test_copy_of_results_reports_only_missing_files_below_its_folder() -> None:
    said = "1 file of /work/out is missing: the disk of the machine is full"
    omissions = (Omission(said, path="/work/out"), Omission("there is no /work/none", OmissionKind.ABSENT))
    left = AttemptResults(1, ("/work/out", "/work/logs", ""), omissions)
    assert [left.list_losses_below(path) for path in ("/", "work/out/", "/work/out/sub")] == [[said]] * 3
    assert left.list_losses_below("/work/logs") == []


def test_named_path_lacks_nothing_of_what_the_folder_around_it_has_lost() -> None:
    left = AttemptResults(places=("/work/out", "/work"), omissions=(Omission("too large", path="/work"),))
    assert left.list_losses_below("/work/out/step-1") == []
    assert left.list_losses_below("/work") == left.list_losses_below("/work/logs") == ["too large"]
