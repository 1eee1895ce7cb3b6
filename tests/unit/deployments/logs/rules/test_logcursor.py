"""Places in a log: whoever goes on from one, over whatever breaks, reads every byte once."""

import itertools
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.rules.legacy_text import is_gap_notice
from deployments.logs.rules.cursor import (
    MARK_NS,
    SECOND_NS,
    Cursor,
    UnreadFilter,
    find_tail_position,
    pack_log_pieces,
    unpack_log_pieces,
)
from deployments.logs.rules.text import LogPiece
from tests.support.examples import count_examples
from workers.executors import rotating_log

BEGIN_NS = 1_700_000_000 * SECOND_NS
LINES = st.lists(
    st.tuples(st.integers(0, 3 * SECOND_NS), st.sampled_from([1, 2]), st.binary(max_size=8)), max_size=40
)


def log_of(drawn: list[tuple[int, int, bytes]]) -> list[LogPiece]:
    """Return whole lines with times that only grow, as an engine gives them."""
    times = itertools.accumulate(step for step, _, _ in drawn)
    return [
        (BEGIN_NS + at, stream, data.replace(b"\n", b"") + b"\n")
        for at, (_, stream, data) in zip(times, drawn, strict=True)
    ]


def again(log: list[LogPiece], cursor: Cursor) -> list[LogPiece]:
    """Return what a provider gives that reads the log again from the cursor on."""
    since_ns = 0
    if cursor.since is not None:
        since_ns = int(cursor.since.timestamp()) * SECOND_NS + cursor.since.microsecond * 1_000
    return UnreadFilter(cursor).drop_seen(piece for piece in log if piece[0] >= since_ns)


@settings(deadline=None, max_examples=count_examples(300))
@given(LINES, st.lists(st.integers(1, 6), min_size=1, max_size=40))
def test_log_read_in_parts_equals_the_whole_log(
    drawn: list[tuple[int, int, bytes]], sizes: list[int]
) -> None:
    log, read, text = log_of(drawn), [], ""
    for size in itertools.cycle(sizes):
        cursor = Cursor.parse(text)
        cursor.switch_attempt(1)
        part = again(log, cursor)[:size]
        if not part:
            break
        for piece in part:
            cursor.advance(piece)
        read += part
        text = str(cursor)
    assert read == log


def bucketed(log: list[LogPiece]) -> list[LogPiece]:
    """Return the log as files give it back: one time for each tenth of a second."""
    found: list[LogPiece] = []
    times: dict[tuple[int, int], int] = {}
    for at_ns, stream, payload in log:
        found.append((times.setdefault((stream, at_ns // MARK_NS), at_ns), stream, payload))
    return found


@settings(deadline=None, max_examples=count_examples(200))
@given(LINES, st.integers(0, 45), st.integers(0, 40), st.integers(1, 5))
def test_tail_of_a_live_log_continues_in_the_stored_log(
    drawn: list[tuple[int, int, bytes]], tail: int, later: int, size: int
) -> None:
    whole = log_of(drawn)
    live = whole[:later]
    found = find_tail_position(lambda lines: [live[-lines:]], tail)
    assert found is not None
    cursor = Cursor(attempt=1)
    cursor.anchor(*found)
    read = again(live, cursor)[:size]
    for piece in read:
        cursor.advance(piece)
    read += again(bucketed(whole), Cursor.parse(str(cursor)))
    wanted = whole[max(len(live) - tail, 0) :]
    for stream in (1, 2):
        assert b"".join(text for _, of, text in read if of == stream) == b"".join(
            text for _, of, text in wanted if of == stream
        )


def test_lost_output_after_a_cursor_yields_a_gap_notice() -> None:
    cursor = Cursor(attempt=1)
    cursor.advance((BEGIN_NS, 1, b"gone\n"))
    pieces = UnreadFilter(cursor).drop_seen([(BEGIN_NS + SECOND_NS, 1, b"later\n")])
    assert [payload for _, stream, payload in pieces if stream] == [b"later\n"]
    assert is_gap_notice(pieces[0][2])


def test_lines_that_were_read_as_one_piece_are_not_repeated_when_they_come_apart() -> None:
    cursor = Cursor(attempt=1)
    cursor.advance((BEGIN_NS, 1, b"1\n2\n"))
    log = [(BEGIN_NS, 1, b"1\n"), (BEGIN_NS + 1_000, 1, b"2\n"), (BEGIN_NS + 2_000, 1, b"3\n")]
    assert again(log, cursor) == log[2:]


def test_bar_whose_pieces_all_have_one_time_is_not_lost_behind_lines_of_the_other_stream() -> None:
    # Docker cuts a long line into pieces, and gives each the time of the first.
    lines = [(BEGIN_NS + second * SECOND_NS, 1, b"line\n") for second in range(1, 9)]
    log = [(BEGIN_NS, 2, b"\r1\r"), *lines[:4], (BEGIN_NS, 2, b"\r2"), *lines[4:], (BEGIN_NS, 2, b"\r3")]
    cursor = Cursor(attempt=1)
    for piece in log[:-1]:
        cursor.advance(piece)
    assert again(log, cursor) == log[-1:]


def test_cursor_advances_so_that_little_is_reread() -> None:
    cursor = Cursor()
    cursor.switch_attempt(1)
    for index in range(1000):
        cursor.advance((BEGIN_NS + index * SECOND_NS // 10, 1, b"line\n"))
    assert cursor.seen_out < 40 * 5
    assert cursor.since is not None
    assert cursor.since > datetime.fromtimestamp(1_700_000_097, UTC)


def test_cursor_timestamp_never_falls_inside_a_partially_written_line() -> None:
    cursor = Cursor()
    for index in range(30):
        cursor.advance((BEGIN_NS + index * SECOND_NS, 1, b"." if index else b"loading "))
    assert cursor.since_ns == BEGIN_NS
    assert cursor.seen_out == 8 + 29


def test_files_and_cursor_use_the_same_timestamp_interval() -> None:
    assert rotating_log.MARK_NS == MARK_NS


def test_cursor_restarts_at_the_beginning_of_a_new_attempt() -> None:
    cursor = Cursor()
    cursor.switch_attempt(1)
    cursor.advance((BEGIN_NS, 1, b"x\n"))
    before = replace(cursor)
    cursor.switch_attempt(1)
    assert cursor == before
    cursor.switch_attempt(2)
    assert cursor == Cursor(attempt=2, later=1)


@pytest.mark.parametrize("text", ["1", "a.b", "1.0.0.0.0.0.0.0.0.0.-1", "9" * 30, ".".join(["1"] * 12)])
def test_invalid_cursor_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a position"):
        Cursor.parse(text)


@given(st.lists(st.tuples(st.integers(0, 2**63), st.sampled_from([0, 1, 2]), st.binary(max_size=50))))
def test_log_pieces_survive_packing_and_unpacking(pieces: list[LogPiece]) -> None:
    assert unpack_log_pieces(pack_log_pieces(pieces), 1 << 20) == pieces


@pytest.mark.parametrize(
    "text",
    ["", "%%", "aGVsbG8=", pack_log_pieces([(1, 1, b"x" * 2000)]), pack_log_pieces([(1, 1, b"x")])[:8]],
)
def test_corrupt_or_oversized_log_pieces_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="part of a log"):
        unpack_log_pieces(text, 1000)
