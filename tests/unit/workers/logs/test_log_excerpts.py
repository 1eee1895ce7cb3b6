"""A page gets a bounded part of a log that consists of the states of progress bars."""

import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import chain, islice
from pathlib import Path

import pytest

from deployments.logs.rules.cursor import MARK_NS, Cursor
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.redraws import drop_overdrawn_pieces
from deployments.logs.rules.text import LogPiece
from workers.executors.rotating_log import RotatingLog
from workers.logs.excerpts import COMPLETE_BYTES, read_log_folder
from workers.logs.source import read_attempt_log

PAGE = LogQuery(tail=50, omit_redraws=True)
PLAIN = b"\rtrain:  41%%|####      | %d/99999 [02:13<03:10,  3.10it/s]"
NESTED = b"\n\rvalid:  41%%|####      | %d/99999 [02:13<03:10,  3.10it/s]\x1b[A"


@dataclass
class RunningLog:
    """The log of a running attempt, to which a program writes ten times a second."""

    folder: Path
    limit: int = 1 << 30
    now_ns: int = 1_700_000_000 * 10 * MARK_NS

    def write(self, *chunks: bytes, name: str = "stderr") -> None:
        log = RotatingLog(str(self.folder / f"{name}.log"), self.limit)
        for chunk in chunks:
            self.now_ns += MARK_NS
            log.write(chunk, self.now_ns)
        log.close()

    def read_stored(self, query: LogQuery) -> Iterator[list[LogPiece]]:
        return read_log_folder(self.folder, query)

    def read_live(self, query: LogQuery, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
        return self.read_stored(query)

    def is_running(self) -> bool:
        return True

    def read(self, query: LogQuery, cursor: Cursor | None = None) -> bytes:
        batches = read_attempt_log(self, query, cursor or Cursor(), lambda: False)
        return b"".join(payload for batch in batches for _, _, payload in batch)


@pytest.mark.parametrize("state", [PLAIN, NESTED])
def test_lines_before_a_long_bar_are_read_with_few_of_its_states(tmp_path: Path, state: bytes) -> None:
    log = RunningLog(tmp_path)
    log.write(b"loading data\n", name="stdout")
    chunks = [b"a warning\n", b"\router 1/9", *(state % step for step in range(20_000))]
    log.write(*chunks)
    shown = log.read(PAGE)
    assert shown.startswith(b"loading data\na warning\n") and shown.endswith(state % 19_999)
    assert len(shown) < 3 * COMPLETE_BYTES
    assert state is PLAIN or b"\router 1/9" in shown
    assert log.read(LogQuery(stream="stderr")) == b"".join(chunks)


def test_page_shows_the_lines_before_a_bar_that_is_longer_than_the_log(tmp_path: Path) -> None:
    log = RunningLog(tmp_path, limit=200_000)
    log.write(b"loading data\n", name="stdout")
    log.write(b"a warning\n", *(PLAIN % step for step in range(20_000)))
    assert log.read(PAGE).split(b"\n")[:-1] == [b"loading data", b"a warning"]


def test_page_is_told_where_lines_are_missing(tmp_path: Path) -> None:
    log = RunningLog(tmp_path, limit=0)
    log.write(*(b"%999d\n" % number for number in range(400)))
    shown = log.read(replace(PAGE, tail=2_000))
    assert re.fullmatch(rb"( +\d+\n)+\.\.\. 0.3 MB of stderr not kept: .*\n( +\d+\n)+", shown)


def test_tail_omits_lines_of_one_stream_that_are_older_than_the_tail_of_the_other(tmp_path: Path) -> None:
    log = RunningLog(tmp_path)
    log.write(b"old warning\n")
    log.write(*(b"line %d\n" % number for number in range(1000)), name="stdout")
    assert log.read(replace(PAGE, tail=2)) == b"line 998\nline 999\n"


@pytest.mark.parametrize("seed", range(10))
def test_reader_that_continues_gets_each_line_once_and_stays_near_the_end(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    log, cursor, shown = RunningLog(tmp_path), Cursor(), b""
    for number in range(30):
        log.write(b"\nline %d\n" % number, name=chance.choice(["stdout", "stderr"]))
        state = chance.choice([PLAIN, NESTED])
        log.write(*(state % step for step in range(chance.choice([1, 30, 2_000]))))
        if number == 29 or chance.random() < 0.5:
            shown += log.read(replace(PAGE, tail=2_000), cursor)
    assert re.findall(rb"line (\d+)\n", shown) == [b"%d" % number for number in range(30)]
    assert log.now_ns - cursor.since_ns <= 30 * MARK_NS


@pytest.mark.parametrize("state", [PLAIN, NESTED, b"step %d\r"])
@pytest.mark.parametrize("seed", range(5))
def test_follower_of_an_unfinished_bar_gets_each_byte_once_and_stays_near_the_end(
    tmp_path: Path, state: bytes, seed: int
) -> None:
    chance = random.Random(seed)
    log, cursor = RunningLog(tmp_path), Cursor()
    written, received = {1: b"", 2: b""}, {1: bytearray(), 2: bytearray()}
    for number in range(30):
        line, states = b"line %d\n" % number, [state % step for step in range(chance.choice([30, 2_000]))]
        log.write(line, name="stdout")
        log.write(*states)
        written = {1: written[1] + line, 2: written[2] + b"".join(states)}
        # A part of a log ends after any piece, and the next request brings the cursor back as text.
        for limit in (chance.randrange(1, 2_000), None):
            batches = read_attempt_log(log, LogQuery(), replace(cursor), lambda: False)
            for piece in islice(chain.from_iterable(batches), limit):
                received[piece[1]] += piece[2]
                cursor.advance(piece)
            cursor = Cursor.parse(str(cursor))
        assert log.now_ns - cursor.since_ns <= 30 * MARK_NS
    assert received == written


def test_tail_begins_after_a_bar_that_ends_in_the_same_tenth_of_a_second(tmp_path: Path) -> None:
    log = RunningLog(tmp_path)
    log.write(*(PLAIN % step for step in range(1_000)), b"\rdone\nsaved\nbye\n")
    assert log.read(LogQuery(tail=1)) == b"bye\n"


def test_last_bytes_continue_across_a_change_of_files(tmp_path: Path) -> None:
    log = RunningLog(tmp_path, limit=0)
    log.write(b"x" * 65_000, b"y" * 1_000)
    batches = read_log_folder(tmp_path, LogQuery(last_bytes=1_010))
    assert b"".join(piece[2] for batch in batches for piece in batch) == b"x" * 10 + b"y" * 1_000


def test_pieces_of_an_engine_from_the_middle_of_a_bar_are_dropped() -> None:
    pieces = [(1, 2, b"line\n\r1"), (1, 2, b"\r2\r3"), (1, 1, b"other"), (1, 2, b"\r4\r5"), (1, 2, b"\r6\n")]
    assert drop_overdrawn_pieces(pieces) == [pieces[0], *pieces[2:]]
