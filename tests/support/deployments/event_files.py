"""Writes TensorBoard's event files."""

import struct
from collections.abc import Iterable

import google_crc32c

from deployments.metrics.rules.events import Event


def frame_record(data: bytes) -> bytes:
    """Return the bytes of an event with its length and checksums."""
    return b"".join(part + _encode_checksum(part) for part in (struct.pack("<Q", len(data)), data))


def encode_scalar(step: int, value: float, tag: str = "loss") -> bytes:
    """Return one record, as `SummaryWriter.add_scalar` writes it."""
    event = Event(wall_time=1.7e9 + step, step=step)
    event.summary.value.add(tag=tag, simple_value=value)
    return frame_record(event.SerializeToString())


def encode_scalars(points: Iterable[tuple[int, float]], tag: str = "loss") -> bytes:
    """Return the records of one tag."""
    return b"".join(encode_scalar(step, value, tag) for step, value in points)


def _encode_checksum(data: bytes) -> bytes:
    crc = google_crc32c.value(data)
    return struct.pack("<I", ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32)
