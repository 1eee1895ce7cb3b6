"""A target that answers 200 has not taken every line: refusals are said, what it cannot take now is sent again."""

import logging
from collections import Counter
from collections.abc import Iterator

import pytest

from node.logger.rules.sender import BatchOutcome, LogQueue, LogSender, parse_batch_response
from node.logger.rules.settings import LoggerConfig
from tests.support.elastic import Elastic, run_elastic
from tests.support.services import wait_for

pytestmark = pytest.mark.ci

ROOM = logging.getLogger("some.room")


@pytest.fixture
def stream() -> Iterator[Elastic]:
    with run_elastic() as running:
        yield running


@pytest.fixture
def queue(stream: Elastic) -> Iterator[LogQueue]:
    made = LogQueue()
    sender = LogSender(made)
    sender.configure(LoggerConfig(url=stream.url, elastic_enabled=True, interval_s=1))
    yield made
    sender.configure(LoggerConfig())


def test_rejected_line_is_reported_and_does_not_block_other_lines(
    stream: Elastic, queue: LogQueue, caplog: pytest.LogCaptureFixture
) -> None:
    stream.verdicts["bad"] = [400] * 100
    for text in ("first", "bad", "last"):
        ROOM.warning(text)
    wait_for(lambda: queue.refused, what="the refusal")
    assert {"first", "last"} <= set(stream.messages)
    assert (stream.tries["bad"], queue.refused, queue.dropped) == (1, 1, 1)
    assert "failed to parse field [code]" in queue.refusal
    assert queue.sent == len(stream.taken)
    wait_for(lambda: "refused 1 log lines" in caplog.text, what="the site's own log")


def test_temporarily_rejected_lines_are_resent_without_duplicates(stream: Elastic, queue: LogQueue) -> None:
    stream.verdicts = {"pressed": [429, 429], "no shard": [503]}
    for text in ("one", "pressed", "two", "no shard", "three"):
        ROOM.warning(text)
    wait_for(lambda: {"pressed", "no shard"} <= set(stream.messages), what="all lines")
    assert Counter(stream.messages).most_common(1)[0][1] == 1
    assert (stream.tries["one"], stream.tries["no shard"], stream.tries["pressed"]) == (1, 2, 3)
    wait_for(lambda: queue.sent == len(stream.taken), what="the count")
    assert (queue.refused, queue.dropped, len(queue)) == (0, 0, 0)


def test_lines_are_not_duplicated_when_the_response_is_lost(stream: Elastic, queue: LogQueue) -> None:
    stream.lost = 1
    ROOM.warning("once")
    wait_for(lambda: stream.tries["once"] == 2, what="another try")
    wait_for(lambda: queue.sent, what="the count")
    assert stream.messages.count("once") == 1
    assert queue.refused == 0


def test_oversized_batch_is_split(stream: Elastic, queue: LogQueue) -> None:
    stream.limit = 3_000
    for number in range(40):
        ROOM.warning("line %d", number)
    ROOM.warning("x" * 4_000)
    wait_for(lambda: queue.refused, what="the refusal of the line that no request holds")
    assert {f"line {number}" for number in range(40)} <= set(stream.messages)
    assert queue.refused == 1


def test_nan_value_does_not_break_a_batch(stream: Elastic, queue: LogQueue) -> None:
    ROOM.warning("odd", extra={"ratio": float("nan")})
    wait_for(lambda: "odd" in stream.messages, what="the line")


@pytest.mark.parametrize(
    ("status", "content", "otlp", "wanted"),
    [
        (200, b'{"errors": false, "items": []}', False, BatchOutcome()),
        (200, b"{}", True, BatchOutcome()),
        (200, b"", True, BatchOutcome()),
        (
            200,
            b'{"partialSuccess": {"rejectedLogRecords": "2", "errorMessage": "too old"}}',
            True,
            BatchOutcome(refused=2, reason="too old"),
        ),
        (200, b'{"partialSuccess": {"errorMessage": "a warning"}}', True, BatchOutcome()),
        (413, b"", False, BatchOutcome(again=(0, 1, 2))),
        (503, b"", False, BatchOutcome(again=(0, 1, 2), fault="it answered 503", stop=True)),
        (401, b"", False, BatchOutcome(again=(0, 1, 2), fault="it answered 401", stop=True)),
        (400, b"", True, BatchOutcome(refused=3, reason="it answered 400", fault="it answered 400")),
    ],
)
def test_batch_response_is_parsed_into_refused_and_retried_lines(
    status: int, content: bytes, otlp: bool, wanted: BatchOutcome
) -> None:
    assert parse_batch_response(status, content, 3, otlp=otlp) == wanted


@pytest.mark.parametrize(
    "content", [b"<html>welcome</html>", b"{}", b"[]", b'{"errors": true, "items": [{}]}']
)
def test_response_that_is_not_from_elasticsearch_accepts_no_lines(content: bytes) -> None:
    found = parse_batch_response(200, content, 3, otlp=False)
    assert found.again == (0, 1, 2)
    assert "check the address" in found.fault
