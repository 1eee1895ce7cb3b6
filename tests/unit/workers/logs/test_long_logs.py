"""A long log keeps its beginning and its end, and the redraws of a progress bar do not push its lines out."""

import os
import random
import re
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from itertools import batched, chain
from pathlib import Path

import pytest

from deployments.logs.rules.cursor import MARK_NS, Cursor
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import NOTICE, LogPiece
from tests.support import recorded_output
from workers.executors import rotating_log
from workers.executors.process.logs import LogTail, read_shim_logs
from workers.executors.rotating_log import RotatingLog, thin_redraws
from workers.logs import storage
from workers.logs.excerpts import read_log_folder
from workers.logs.files import read_log_files
from workers.logs.source import _read_after_cursor, build_resume_query

BEGIN_NS = 1_700_000_000 * 10 * MARK_NS
LIMIT = 1 << 18
BARS = {
    "plain": b"\r 41%%|####      | %d/99999 [02:13<03:10,  3.10it/s]",
    "return at the end": b"step %d of 99999, with a loss of 0.25 so far\r",
    "nested": b"\n\rvalid:  41%%|####      | %d/99999 [02:13<03:10,  3.10it/s]\x1b[A",
    "keras": b"\b" * 40 + b"\r\x1b[1m%d/99999\x1b[0m 104ms/step - loss: 0.0560",
    "rich": b"\r\x1b[2K\x1b[1A\x1b[2KEpoch 1/9 \x1b[35m###\x1b[0m\nValidation %d/99999",
}
LINES = [b"%99d\n" % number for number in range(10_000)]


def write(folder: Path, texts: Iterable[bytes], limit: int = LIMIT, name: str = "stdout") -> None:
    """Write a hundred texts in each tenth of a second."""
    with closing(RotatingLog(str(folder / f"{name}.log"), limit)) as log:
        for tenth, chunk in enumerate(batched(texts, 100, strict=False)):
            log.write_all(b"".join(chunk), BEGIN_NS + tenth * MARK_NS)


def join(batches: Iterable[list[LogPiece]]) -> bytes:
    return b"".join(payload for _, _, payload in chain.from_iterable(batches))


def list_training_output(bar: bytes) -> list[bytes]:
    days = ([b"\nday %d\n" % day, *(bar % step for step in range(8_000))] for day in range(3))
    return [*chain.from_iterable(days), b"\ndone\n"]


@pytest.mark.parametrize("bar", BARS.values(), ids=BARS)
def test_bar_pushes_no_line_out(tmp_path: Path, bar: bytes) -> None:
    texts = list_training_output(bar)
    write(tmp_path, texts)
    kept = join(read_log_files(tmp_path, "both"))
    assert re.findall(rb"day \d|done|not kept", kept) == [b"day 0", b"day 1", b"day 2", b"done"]
    assert kept.count(bar % 7_999) == 3
    assert kept.endswith(b"".join(texts)[-LIMIT // 3 :])
    assert (tmp_path / "stdout.log.0").stat().st_size < 10_000


@pytest.mark.parametrize("is_stored", [False, True])
def test_long_log_has_its_beginning_a_notice_and_its_end(tmp_path: Path, is_stored: bool) -> None:
    write(folder := tmp_path, LINES)
    write(folder, [b"a warning\n"], name="stderr")
    if is_stored:
        (folder := tmp_path / "stored").mkdir()
        storage._write(read_log_files(tmp_path, "both"), folder)
    head, end = re.split(rb"\.\.\. 0.7 MB of stdout not kept: .*\n", join(read_log_files(folder, "stdout")))
    assert head == b"".join(LINES[: len(head) // 100]) and len(head) >= LIMIT // 8
    assert end == b"".join(LINES[-len(end) // 100 :]) and len(end) >= LIMIT // 3
    assert join(read_log_files(folder, "stderr")) == b"a warning\n"
    assert join(read_log_files(folder, "stdout", tail=2)) == b"".join(LINES[-2:])
    assert join(read_log_files(folder, "stdout", until_ns=BEGIN_NS)) == b"".join(LINES[:100])


@pytest.mark.parametrize("texts", [LINES, list_training_output(BARS["plain"])], ids=["lines", "bar"])
def test_reader_in_parts_gets_the_same_as_one_reading(tmp_path: Path, texts: list[bytes]) -> None:
    write(tmp_path, texts)
    cursor, query, pieces = Cursor(), LogQuery(), []
    while True:
        batches = read_log_folder(tmp_path, build_resume_query(query, cursor))
        unread = list(chain.from_iterable(_read_after_cursor(replace(cursor), query, batches)))[:7]
        if not unread:
            break
        for piece in unread:
            cursor.advance(piece)
        pieces += unread
    assert join([pieces]) == join(read_log_files(tmp_path, "both"))


def test_follower_that_falls_behind_misses_only_redraws(tmp_path: Path) -> None:
    with closing(LogTail(tmp_path / "stdout.log", 1)) as tail:
        tail.seek_to_end()
        write(tmp_path, list_training_output(BARS["plain"]))
        pieces = list(tail.read_new_pieces())
    assert re.findall(rb"day \d|done", join([pieces])) == [b"day 0", b"day 1", b"day 2", b"done"]
    assert [stream for _, stream, _ in pieces].count(NOTICE) == 1


def test_log_of_an_earlier_release_still_says_that_its_beginning_is_lost(tmp_path: Path) -> None:
    write(tmp_path, LINES)
    for path in tmp_path.glob("*.0"):
        path.unlink()
    notice, _, end = join(read_log_files(tmp_path, "both")).partition(b"\n")
    assert b"MB of stdout not kept" in notice and end == b"".join(LINES[-len(end) // 100 :])


def test_writer_waits_for_an_attached_reader_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rotating_log, "PORTION_S", 0)
    attached = LogQuery(stream="stdout", follow=True, whole=True)
    with closing(RotatingLog(str(tmp_path / "stdout.log"), 0)) as log:

        def write_and_ask(tenth: int) -> bool:
            log.write_all(b"x" * 39_999 + b"\n", BEGIN_NS + tenth * MARK_NS)
            return log.is_ahead_of_reader()

        def read(query: LogQuery) -> None:
            join(read_shim_logs(tmp_path, query, ended=lambda: True, stopped=lambda: False))

        assert (write_and_ask(0), write_and_ask(1)) == (False, True)  # `run` may be on its way
        read(attached)
        assert (log.is_ahead_of_reader(), write_and_ask(2), write_and_ask(3)) == (False, False, True)
        read(replace(attached, stream="both"))
        assert log.is_ahead_of_reader()
        monkeypatch.setattr(rotating_log, "READER_ARRIVES_S", 0)
        os.utime(tmp_path / "stdout.log.reader", (0, 0))
        assert not log.is_ahead_of_reader()


def test_stored_log_is_thinned_and_keeps_its_lines_and_its_age(tmp_path: Path) -> None:
    (folder := tmp_path / "attempt-1").mkdir()
    write(folder, list_training_output(BARS["plain"]), limit=1 << 21)
    for path in folder.iterdir():
        os.utime(path, (1_000, 1_000))
    storage.thin_stored_log(folder)
    kept = join(read_log_files(folder, "both"))
    assert re.findall(rb"day \d|done", kept) == [b"day 0", b"day 1", b"day 2", b"done"]
    assert len(kept) < 10_000
    assert {path.stat().st_mtime for path in folder.iterdir()} == {1_000}


@pytest.mark.parametrize("seed", range(5))
def test_data_is_no_progress_bar(seed: int) -> None:
    noise = random.Random(seed).randbytes(65_536)
    for data in (noise, noise.replace(b"\0", b""), b"a,b,c\r\n" * 99, b"\r5x\xff" * 99, b"\r" * 99):
        assert thin_redraws(data) == data


@pytest.mark.parametrize("name", ["keras", "lightning", "lightning_rich", "tqdm_nested", "tqdm_styles"])
def test_thinned_output_of_real_bars_keeps_its_lines(name: str) -> None:
    output = Path(recorded_output.__file__).with_name(f"{name}.bin").read_bytes()
    line_ends = re.compile(rb"[^\r\n]*\n(?![^\n]*\x1b\[1?A)")
    assert line_ends.findall(thin_redraws(output)) == line_ends.findall(output)
