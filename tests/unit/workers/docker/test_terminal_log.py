"""The log of a container with a terminal has no frames, and is read as stdout."""

import random

import pytest

from workers.docker.logs import parse_log_entries

STAMP = b"2026-01-31T12:00:00.000000001Z "


def entries(chunks: list[bytes]) -> list[tuple[int, bytes]]:
    return [entry for batch in parse_log_entries(chunks) for entry in batch]


@pytest.mark.parametrize("seed", range(20))
def test_log_lines_are_independent_of_chunk_boundaries(seed: int) -> None:
    chance = random.Random(seed)
    lines = [STAMP + chance.randbytes(chance.randrange(40)).replace(b"\n", b"") + b"\r\n" for _ in range(9)]
    body = b"".join(lines)
    cuts = sorted(chance.choices(range(len(body)), k=12))
    chunks = [body[start:end] for start, end in zip([0, *cuts], [*cuts, len(body)], strict=True)]
    assert entries(chunks) == [(1, line) for line in lines]


def test_each_part_of_a_long_line_is_an_entry_with_its_time() -> None:
    parts = [STAMP + b"x" * 16_384, STAMP + b"rest\r\n", STAMP + b"prompt"]
    assert entries(parts) == [(1, part) for part in parts]


def test_a_log_with_frames_keeps_its_streams() -> None:
    line = STAMP + b"oh\n"
    assert entries([b"", b"\2\0\0\0" + len(line).to_bytes(4, "big") + line]) == [(2, line)]
    assert entries([]) == []
