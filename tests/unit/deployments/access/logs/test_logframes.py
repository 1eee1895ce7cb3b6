"""A log in frames: text, notices and the end apart, wherever the stream is cut."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.access.logs.frames import BROKEN, END, NOTICE, TEXT, decode_log_frames, encode_log_frames


@given(st.lists(st.binary(min_size=1, max_size=9), max_size=6), st.integers(1, 20))
def test_text_comes_as_it_is(chunks: list[bytes], size: int) -> None:
    stream = b"".join(encode_log_frames(chunks, deque()))
    cut = [stream[start : start + size] for start in range(0, len(stream), size)]
    assert list(decode_log_frames(cut)) == [*((TEXT, chunk) for chunk in chunks), (END, b"")]


def test_a_notice_comes_before_what_follows_it_and_a_break_says_why() -> None:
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
