"""A log in frames: text, notices and the end apart, wherever the stream is cut."""

import asyncio
import threading
from collections import deque
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.logs.responses import ThreadedChunkStream
from deployments.logs.rules.frames import BROKEN, END, NOTICE, TEXT, decode_log_frames, encode_log_frames


@given(st.lists(st.binary(min_size=1, max_size=9), max_size=6), st.integers(1, 20))
def test_log_text_survives_framing_however_the_stream_is_split(chunks: list[bytes], size: int) -> None:
    stream = b"".join(encode_log_frames(chunks, deque()))
    cut = [stream[start : start + size] for start in range(0, len(stream), size)]
    assert list(decode_log_frames(cut)) == [*((TEXT, chunk) for chunk in chunks), (END, b"")]


def test_notices_keep_their_order_and_a_broken_stream_gives_its_reason() -> None:
    told: deque[bytes] = deque()

    def log() -> Iterator[bytes]:
        yield b"one"
        told.append(b"gap")
        yield b"two"
        raise Refusal("gone", "the node went away")

    assert list(decode_log_frames(encode_log_frames(log(), told))) == [
        (TEXT, b"one"),
        (NOTICE, b"gap"),
        (TEXT, b"two"),
        (BROKEN, b"the node went away"),
    ]


def test_quiet_log_sends_heartbeats_and_loses_no_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("deployments.logs.rules.frames.HEARTBEAT_S", 0.01)
    written = threading.Event()

    def read_log() -> Iterator[bytes]:
        written.wait()
        yield b"late"

    async def receive() -> list[bytes]:
        stream = ThreadedChunkStream(read_log(), threading.Event(), heartbeat=b"beat")
        try:
            assert [await anext(stream), await anext(stream)] == [b"beat", b"beat"]
        finally:
            written.set()
        return [chunk async for chunk in stream if chunk != b"beat"]

    assert asyncio.run(receive()) == [b"late"]
