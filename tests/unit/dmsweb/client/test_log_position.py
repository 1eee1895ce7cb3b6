"""A log that is read again after a broken connection continues at the same byte."""

import random
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from deployments.logs.rules.cursor import MARK_NS, SECOND_NS
from deployments.logs.rules.frames import NOTICE, TEXT, Frame
from deployments.logs.rules.query import parse_log_query
from deployments.logs.rules.text import LogPiece, render_log
from dmsweb.client.attempt_log import LogPosition
from workers.executors.rotating_log import RotatingLog
from workers.logs.excerpts import read_log_folder

START_NS = 1_800_000_000 * SECOND_NS
LINES = [b"\n", b"same\n", b"caf\xe9\0\n", b"10%\r20%\r\n", b"2027-01-01T00:00:00.000000Z its own time\n"]


def render_response(log: list[LogPiece], params: Mapping[str, object], *, is_stored: bool = False) -> bytes:
    """Return the text that a site sends. A stored log has only the tenth of a second in which a line was written."""
    query = parse_log_query({name: str(value) for name, value in params.items()}, datetime.now(UTC))
    if is_stored:
        log = [(at_ns - at_ns % MARK_NS, stream, line) for at_ns, stream, line in log]
    if query.tail is not None:
        log = log[len(log) - query.tail :]
    return b"".join(render_log([[piece for piece in log if piece[0] >= (query.since_ns or 0)]], query))


def read_rest(position: LogPosition, log: list[LogPiece]) -> list[Frame]:
    return list(position.filter_unread([(TEXT, render_response(log, position.build_query()))]))


@pytest.mark.parametrize("seed", range(30))
def test_log_that_breaks_anywhere_yields_each_byte_once(seed: int) -> None:
    generator, at_ns, log = random.Random(seed), START_NS, []
    for _ in range(80):
        at_ns += generator.choice([0, 1_000, MARK_NS // 3, SECOND_NS])
        log.append((at_ns, 1, generator.choice(LINES)))
    log.append((at_ns, 1, b"no line break"))

    def send_in_parts(text: bytes, *, breaks: bool) -> Iterator[Frame]:
        while text:
            if breaks and generator.random() < 0.05:
                raise ConnectionError
            size = generator.randrange(60)
            yield TEXT, text[:size]
            text = text[size:]

    position, received = LogPosition({}), b""
    for reading in range(12):
        response = render_response(log, position.build_query(), is_stored=reading > seed % 12)
        with suppress(ConnectionError):
            for kind, text in position.filter_unread(send_in_parts(response, breaks=reading < 10)):
                assert kind == TEXT
                received += text
    assert received == b"".join(line for _, _, line in log)


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("streams", [("stdout",), ("stdout", "stderr")])
def test_log_with_a_progress_bar_yields_each_byte_once(
    tmp_path: Path, streams: tuple[str, ...], seed: int
) -> None:
    """The lines are those of `tqdm.write`: one ends and the next begins in the same tenth of a second."""

    def read_files(position: LogPosition) -> bytes:
        params = {name: str(value) for name, value in position.build_query().items()}
        query = parse_log_query(params, datetime.now(UTC))
        frames = [(TEXT, text) for text in render_log(read_log_folder(tmp_path, query), query)]
        return b"".join(text for _, text in position.filter_unread(frames))

    generator, at_ns = random.Random(seed), START_NS
    position, received = LogPosition({}), b""
    for step in range(60):
        at_ns += generator.choice([1_000, MARK_NS, SECOND_NS])
        text = generator.choice([b"\rTraining: %d", b"\r    \rstep %d\n\rTraining", b"\nline %d\n"]) % step
        with closing(RotatingLog(str(tmp_path / f"{generator.choice(streams)}.log"), 1 << 20)) as log:
            log.write_all(text, at_ns)
        received += read_files(position)
        assert received == read_files(LogPosition({}))
    assert position.build_query()["since"]


def test_lines_omitted_by_tail_are_not_delivered_after_reconnecting() -> None:
    log = [(START_NS, 1, b"%d\n" % number) for number in range(5)]
    position = LogPosition({"tail": 2})
    assert read_rest(position, log) == [(TEXT, b"3\n4\n")]
    log += [(START_NS + SECOND_NS, 1, b"%d\n" % number) for number in range(5, 8)]
    assert read_rest(position, log) == [(TEXT, b"5\n6\n7\n")]


def test_tail_0_gets_the_lines_that_were_written_during_an_outage() -> None:
    log, position = [(SECOND_NS, 1, b"old\n")], LogPosition({"tail": 0})
    assert read_rest(position, log) == []
    assert read_rest(position, [*log, (3 * START_NS, 1, b"new\n")]) == [(TEXT, b"new\n")]


def test_rotated_log_reports_its_gap_and_loses_no_newer_line() -> None:
    log = [(START_NS + number * SECOND_NS, 1, b"%d\n" % number) for number in range(9)]
    position = LogPosition({})
    read_rest(position, log[:4])
    (kind, notice), text = read_rest(position, log[7:])
    assert (kind, b"not kept" in notice, text) == (NOTICE, True, (TEXT, b"7\n8\n"))
