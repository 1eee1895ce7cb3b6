"""The frames of a log: a format with which programs can distinguish its text, notices about it, and its end.

Each frame consists of one letter, the length of its content (4 bytes, big-endian), and the content.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from capabilities.rules.refusal import Refusal

CONTENT_TYPE = "application/vnd.dms.log-frames"
TEXT, NOTICE, END, BROKEN = b"t", b"n", b"e", b"x"
HEAD_BYTES = 5
FRAME_MAX_BYTES = 64 << 20
# A followed log sends an empty text frame after so long without news, so that a reader can notice a dead connection.
HEARTBEAT_S = 15.0

Frame = tuple[bytes, bytes]


def pack_log_frame(kind: bytes, payload: bytes = b"") -> bytes:
    """Return one frame."""
    return kind + len(payload).to_bytes(4, "big") + payload


def encode_log_frames(chunks: Iterable[bytes], notices: deque[bytes]) -> Iterator[bytes]:
    """Yield the chunks as frames, each after the notices in `notices` that came before it.

    The last frame says whether the log is complete or broke off.
    """
    try:
        for chunk in chunks:
            while notices:
                yield pack_log_frame(NOTICE, notices.popleft())
            if chunk:
                yield pack_log_frame(TEXT, chunk)
        while notices:
            yield pack_log_frame(NOTICE, notices.popleft())
        yield pack_log_frame(END)
    except Refusal as refusal:
        yield pack_log_frame(BROKEN, refusal.detail.encode())
    except Exception as error:  # noqa: BLE001 - the reader must learn that the log is incomplete
        yield pack_log_frame(BROKEN, f"the log cannot be read: {error}".encode())


def decode_log_frames(chunks: Iterable[bytes]) -> Iterator[Frame]:
    """Yield the frames of a stream whose chunks may end anywhere. Omit an incomplete frame at the end.

    Raise Refusal for a frame that is too large to hold.
    """
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        start = 0
        while len(buffer) - start >= HEAD_BYTES:
            body = start + HEAD_BYTES
            end = body + int.from_bytes(buffer[start + 1 : body], "big")
            if end - body > FRAME_MAX_BYTES:
                raise Refusal(
                    "unexpected_response", f"a part of the log has more than {FRAME_MAX_BYTES >> 20} MiB"
                )
            if len(buffer) < end:
                break
            yield bytes(buffer[start : start + 1]), bytes(buffer[body:end])
            start = end
        del buffer[:start]
