"""A snapshot of a running job's results never has half a file, and loses no file that a save is about to replace."""

import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.archives import open_chunk_stream
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE
from workers.browse import scanner
from workers.browse.tree import FOLDER, Tree
from workers.results.builder import ResultsBuilder
from workers.results.snapshots import Snapshot, SnapshotBuilder
from workers.results.store import ResultsStore

WEIGHTS = os.urandom(2 * BUNDLE_CHUNK_BYTES + 7)


class Job:
    """A folder of results, and the snapshots that are taken of it one after the other."""

    def __init__(self, root: Path) -> None:
        self.root, self.out = root, root / "work" / "out"
        self.out.mkdir(parents=True)
        self.store = ResultsStore(root / "store")
        self.last = Snapshot()
        self.now = 0.0
        self.settle_s = 0.0
        self.max_bytes = 1 << 30
        self.read_files: list[str] = []

    def take_snapshot(self, **meanwhile: Callable[[], object]) -> dict[str, bytes]:
        """Return the files of a new snapshot. Each action runs when the file of its name is about to be read."""
        with ResultsBuilder(self.store) as bundle:
            self.builder = SnapshotBuilder(self.store, bundle, self.last, self.now, self.max_bytes)
            self.builder.add_scan(open_chunk_stream(self._scan(meanwhile)))
            self.last = self.builder.finish(["out"])
        self.store.clean({self.last.digest}, older_s=-1)
        return {
            os.fsdecode(entry.path[2:]): b"".join(self.store.content(entry))
            for entry in self.store.read_entries(self.last.digest)
            if entry.type == FILE and entry.path.startswith(b"0/")
        }

    def _scan(self, meanwhile: dict[str, Callable[[], object]]) -> Iterator[bytes]:
        self.read_files = []
        request = {"paths": ["out"], "signatures": self.last.signatures, "settle_s": self.settle_s}
        with Tree(os.open(self.root, FOLDER)) as tree:
            for data in scanner.Scanner(tree, request).scan(["/work/out"]):
                if data.startswith(b'{"path"') and (entry := json.loads(data))["type"] == FILE:
                    self.read_files.append(name := entry["path"][2:])
                    meanwhile.get(name, lambda: None)()
                yield data

    def write(self, name: str, content: bytes) -> None:
        (self.out / name).parent.mkdir(exist_ok=True)
        (self.out / name).write_bytes(content)

    def append(self, name: str, content: bytes = b"more\n") -> Callable[[], None]:
        def append_content() -> None:
            with (self.out / name).open("ab") as file:
                file.write(content)

        return append_content


@pytest.fixture
def job(tmp_path: Path) -> Job:
    return Job(tmp_path)


def test_snapshot_has_the_layout_of_a_checkpoint(job):
    (job.out / "empty").mkdir()
    job.write(os.fsdecode(b"odd\n\xff"), b"")
    job.write("weights", WEIGHTS)
    (job.out / "last").symlink_to("weights")
    (job.out / "outside").symlink_to("/etc/passwd")
    os.mkfifo(job.out / "pipe")
    assert job.take_snapshot() == {os.fsdecode(b"odd\n\xff"): b"", "weights": WEIGHTS}
    paths = [entry.path for entry in job.store.read_entries(job.last.digest)]
    assert paths == [b".", b"0", b"0/empty", b"0/last", b"0/odd\n\xff", b"0/weights", b"paths.json"]


def test_only_changed_files_are_read_again(job):
    job.write("config", b"a")
    job.write("weights", WEIGHTS)
    job.take_snapshot()
    job.write("config", b"ab")
    assert job.take_snapshot() == {"config": b"ab", "weights": WEIGHTS}
    assert job.read_files == ["config"]


def test_round_without_concurrent_writes_drops_files_that_the_job_deleted(job):
    job.write("epoch-1", WEIGHTS)
    job.take_snapshot()
    (job.out / "epoch-1").unlink()
    job.write("epoch-2", b"2")
    assert job.take_snapshot() == {"epoch-2": b"2"}
    assert job.store.size < BUNDLE_CHUNK_BYTES


@pytest.mark.parametrize("earlier", [WEIGHTS, b""], ids=["whole", "empty"])
def test_file_rewritten_during_the_scan_keeps_its_earlier_version(job, earlier):
    job.write("weights", earlier)
    job.take_snapshot()
    job.write("weights", WEIGHTS[:-1] + b"the start of a longer save")
    assert job.take_snapshot(weights=job.append("weights")) == {"weights": earlier}


def test_file_that_becomes_shorter_keeps_its_earlier_version(job):
    job.write("weights", b"old")
    job.take_snapshot()
    job.write("weights", b"old" + WEIGHTS)
    assert job.take_snapshot(weights=lambda: job.write("weights", b"old")) == {"weights": b"old"}


def test_new_file_that_changes_is_left_out_and_nothing_is_deleted(job):
    job.write("epoch-1", WEIGHTS)
    job.take_snapshot()
    (job.out / "epoch-1").unlink()
    job.write("epoch2", b"half")
    assert job.take_snapshot(epoch2=job.append("epoch2")) == {"epoch-1": WEIGHTS}
    assert job.builder.may_lack_saved_file()
    assert job.take_snapshot() == {"epoch2": b"halfmore\n"}


def test_file_that_vanishes_during_the_scan_stays(job):
    job.write("a", b"1")
    job.write("b", b"old")
    job.take_snapshot()
    job.write("a", b"22")
    assert job.take_snapshot(a=(job.out / "b").unlink) == {"a": b"22", "b": b"old"}


def test_absent_folder_keeps_its_files(job):
    job.write("weights", WEIGHTS)
    job.take_snapshot()
    job.out.rename(job.root / "replaced")
    assert job.take_snapshot() == {"weights": WEIGHTS}


def test_file_that_is_replaced_by_a_rename_is_taken_whole(job):
    job.write("weights", WEIGHTS)
    (newer := job.root / "newer").write_bytes(b"newer")
    assert job.take_snapshot(weights=lambda: newer.replace(job.out / "weights")) == {"weights": WEIGHTS}


def test_earlier_files_do_not_return_below_a_folder_that_became_a_file(job):
    (job.out / "model").mkdir()
    job.write("model/part", b"old")
    job.take_snapshot()
    (job.out / "model").rename(job.root / "replaced")
    job.write("model", b"new")
    job.write("next", b"half")
    assert job.take_snapshot(next=job.append("next")) == {"model": b"new"}


@pytest.mark.parametrize("size", [5, BUNDLE_CHUNK_BYTES, BUNDLE_CHUNK_BYTES + 5])
def test_log_that_extends_its_earlier_version_is_taken_while_it_grows(job, size):
    job.write("log", WEIGHTS[:size])
    job.write("obsolete", b"")
    job.take_snapshot()
    (job.out / "obsolete").unlink()
    job.write("log", WEIGHTS)
    assert job.take_snapshot(log=job.append("log")) == {"log": WEIGHTS}


@pytest.mark.parametrize(("content", "is_log"), [(b"epoch 1\n", True), (b"PK\3\4\0\0", False)])
def test_only_text_that_keeps_growing_is_treated_as_a_log(job, content, is_log):
    job.write("busy", content)
    for job.now in (0, NUMBERS.results_save_s - 1):
        assert job.take_snapshot(busy=job.append("busy")) == {}
    job.now += 1
    assert ("busy" in job.take_snapshot(busy=job.append("busy"))) == is_log
    assert not job.builder.may_lack_saved_file()


def test_scan_waits_only_for_a_file_that_is_open_for_writing(job, monkeypatch):
    job.settle_s = 60
    monkeypatch.setattr(scanner, "SETTLE_BUDGET_S", 60)
    job.write("closed", b"whole")
    with (job.out / "open").open("wb", buffering=0) as file:
        file.write(b"half")
        monkeypatch.setattr(time, "sleep", lambda seconds: file.write(b" and more"))
        assert job.take_snapshot() == {"closed": b"whole"}
    assert (job.out / "open").read_bytes() == b"half and more"


def test_checkpoint_that_is_deleted_during_the_scan_is_copied_whole(job):
    checkpoint = {"step-1/model": WEIGHTS, "step-1/optimizer": b"1"}
    for name, content in checkpoint.items():
        job.write(name, content)
    assert job.take_snapshot(**{"step-1/model": lambda: shutil.rmtree(job.out / "step-1")}) == checkpoint


def test_new_checkpoint_stays_out_of_a_snapshot_until_it_is_whole(job):
    job.write("step-1/model", b"1")
    first = job.take_snapshot()
    job.write("step-2/model", b"2")
    job.write("step-2/optimizer", b"\0")
    assert job.take_snapshot(**{"step-2/optimizer": job.append("step-2/optimizer")}) == first
    assert b"0/step-2" not in job.builder.bundle.entries
    assert job.take_snapshot() == first | {"step-2/model": b"2", "step-2/optimizer": b"\0more\n"}


def test_results_above_the_disk_of_the_job_are_refused_before_they_are_stored(job):
    job.max_bytes = len(WEIGHTS) - 1
    job.write("weights", WEIGHTS)
    with pytest.raises(Refusal, match="with 'weights', they are larger than the disk"):
        job.take_snapshot()
    assert job.store.size == 0
