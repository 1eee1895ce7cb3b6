"""Readings of a log that is just being written: what may be left out of it, and what never."""

import os
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.logs.rules.cursor import Cursor
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from workers.executors.process import logs
from workers.executors.rotating_log import RotatingLog
from workers.logs import files as logfiles
from workers.logs import source as reader


class Written:
    """A log that a thread writes into a folder, which is moved to where it is kept when that ends."""

    def __init__(self, folder: Path, lines: int = 0) -> None:
        self.folder, self.kept_in, self.lines = folder / "live", folder / "kept", lines
        self.folder.mkdir()
        self.over, self.go_on = threading.Event(), threading.Event()
        self.thread = threading.Thread(target=self._write, daemon=True)
        self.thread.start()

    def _write(self) -> None:
        files = [RotatingLog(str(self.folder / f"{name}.log"), 1 << 26) for name in logfiles.NAMES.values()]
        number = 0
        while not self.over.is_set() and (not self.lines or number < self.lines):
            if self.lines and number == self.lines // 2:
                self.go_on.wait(60)
            text = b"".join(b"%d\n" % line for line in range(number + 1, number + 101))
            files[0].write(text, time.time_ns())
            number += 100
            if not self.lines:
                time.sleep(0.001)
        for file in files:
            file.close()
        self.over.set()

    def end(self) -> None:
        """Let it write the rest, keep that, and remove the execution."""
        self.go_on.set()
        self.thread.join()
        shutil.copytree(self.folder, self.kept_in)
        shutil.rmtree(self.folder)

    def read_live(self, query: LogQuery, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
        return logs.read_shim_logs(self.folder, query, ended=self.over.is_set, stopped=stopped)

    def read_stored(self, query: LogQuery) -> Iterator[list[LogPiece]]:
        return logfiles.read_log_files(self.kept_in, query.stream, tail=query.tail, since_ns=query.since_ns)

    def is_running(self) -> bool:
        return not self.over.is_set()


def test_follower_of_an_endless_log_skips_ahead_with_a_notice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The reader gets a quarter of a second's worth at a time, also when the writer is slow.
    numbers = replace(NUMBERS, log_follow_bytes_per_s=4_096, log_behind_max_s=0.5)
    monkeypatch.setattr(reader, "NUMBERS", numbers)
    monkeypatch.setattr(logs, "PORTION_BYTES", 1_024)
    log = Written(tmp_path)
    try:
        read = reader.read_attempt_log(log, LogQuery(follow=True, tail=0), Cursor(attempt=1), lambda: False)
        notice = next(piece for batch in read for piece in batch if not piece[1])
        assert b" s of it skipped: " in notice[2]
        read.close()  # type: ignore[attr-defined]
    finally:
        log.over.set()
        log.thread.join()


def test_a_slow_log_on_a_busy_machine_skips_nothing_and_repeats_nothing() -> None:
    now = time.time_ns()
    # The second line was written a second after the first, and reaches the reader much later.
    pieces = [(now - 100 * 10**9, 1, b"one\n"), (now - 99 * 10**9, 1, b"two\n")]
    clock = iter([now - 100 * 10**9])

    def live(query: LogQuery, _: Any) -> Iterator[list[LogPiece]]:
        return ([one] for one in pieces if one[0] >= (query.since_ns or 0))

    source = SimpleNamespace(read_live=live, is_running=lambda: True)
    with mock.patch.object(reader.time, "time_ns", lambda: next(clock, now)):
        batches = reader._follow_live(source, LogQuery(follow=True), Cursor(attempt=1), lambda: False)
        assert [piece[2] for batch in batches for piece in batch] == [b"one\n", b"two\n"]


def test_reader_that_starts_as_the_log_is_created_gets_timestamps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tail, usual = logs.LogTail(tmp_path / "stdout.log", 1), os.open

    def watched(path: str, flags: int, *more: int) -> int:
        handle = usual(path, flags, *more)
        if flags & os.O_CREAT:
            tail.seek_to_end()
        return handle

    with monkeypatch.context() as patched:
        patched.setattr(os, "open", watched)
        log = RotatingLog(str(tail.path), 1 << 20)
    with closing(log), closing(tail):
        log.write(b"first\n", 5_000_000_000)
        assert list(tail.read_new_pieces()) == [(5_000_000_000, 1, b"first\n")]


@pytest.mark.parametrize("tail", [None, 7])
def test_reader_paused_past_the_end_continues_in_the_retained_log(tmp_path: Path, tail: int | None) -> None:
    log = Written(tmp_path, lines=100_000)
    while logfiles.measure_written_logs(log.folder)[0][1] < 288_894:  # 50,000 lines
        time.sleep(0.01)
    read = reader.read_attempt_log(log, LogQuery(follow=True, tail=tail), Cursor(attempt=1), lambda: False)
    batches = [next(read)]
    log.end()
    batches += read
    text = b"".join(payload for batch in batches for _, _, payload in batch)
    first = 1 if tail is None else 50_000 - tail + 1
    assert text == b"".join(b"%d\n" % line for line in range(first, 100_001))
