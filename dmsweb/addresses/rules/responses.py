"""Reads a service's answer as leniently as browsers and curl do (RFC 9112), without a network.

The browser never gets these bytes: the site's server writes the head and the framing anew. Lenient reading endangers
only the next request on the same connection, which could take the rest of this answer for its own. So a connection is
used again only after an answer that needed no mending.

The usual parsers do not serve: h11 and llhttp refuse some of these answers, and do not tell which others they mended.
"""

import re
from dataclasses import dataclass
from enum import Enum, auto

from dmsweb.addresses.rules.headers import NO_BODY, Headers, split_header_lowercase

# Browsers take this much. It also bounds the interim answers, a chunk's first line and the trailers.
HEAD_MAX_BYTES = 256 << 10
HEAD_END = re.compile(rb"\n\r?\n")
STATUS_LINE = re.compile(rb"HTTP/\d(?:\.\d)?[ \t]+([1-9]\d\d)(?!\d)", re.IGNORECASE)
NAME = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+"
FIELD = re.compile(rb"(%b)[ \t]*:(.*)" % NAME)
CORRECT_HEAD = re.compile(rb"HTTP/1\.[01] \d{3}(?: [^\r\n]*)?\r\n(?:%b:[^\r\n]*\r\n)*\r\n" % NAME)
CHUNK_SIZE = re.compile(rb"[ \t]*([0-9A-Fa-f]{1,16})[ \t]*(?:;[^\r]*)?")
LENGTH = re.compile(rb"\+?\d{1,19}")
SPACES = bytes.maketrans(b"\r\v\f", b"   ")
SWITCHING = 101
# The site's server knows no higher status.
STATUS_MAX = 599


class InvalidResponseError(ValueError):
    """The answer cannot be passed on. The text says why."""


@dataclass(frozen=True, slots=True)
class ResponseHead:
    """The status and the headers of an answer, with names in small letters. `correct`: nothing had to be mended."""

    status: int
    headers: Headers
    correct: bool
    lasting: bool


def locate_head_end(data: bytes | bytearray, searched: int = 0) -> int:
    """Return where the head ends that the bytes begin with, 0 if more must come. `searched` bytes had no end."""
    if not b"HTTP/".startswith(bytes(data[:5]).upper()):
        raise InvalidResponseError(f"its answer is not HTTP: it begins with {bytes(data[:20])!r}")
    match = HEAD_END.search(data, max(0, searched - 2))
    if (match.end() if match else len(data)) > HEAD_MAX_BYTES:
        raise InvalidResponseError(f"the headers of its answer have more than {HEAD_MAX_BYTES >> 10} KiB")
    return match.end() if match else 0


def parse_response_head(data: bytes) -> ResponseHead:
    """Read a whole head. Folded lines are joined, and lines that are no header are left out."""
    first, *lines = data.translate(SPACES).split(b"\n")
    status = STATUS_LINE.match(first)
    if status is None or b"\0" in data:
        raise InvalidResponseError(
            f"its answer is not HTTP: it {'has a NUL' if status else f'begins with {first[:40]!r}'}"
        )
    if int(status[1]) > STATUS_MAX:
        raise InvalidResponseError(
            f"its answer has the status {int(status[1])}, and HTTP ends at {STATUS_MAX}"
        )
    fields: list[tuple[bytes, list[bytes]]] = []
    parts: list[bytes] = []
    for line in lines:
        if line.startswith((b" ", b"\t")):
            parts.append(line.strip())
        elif field := FIELD.match(line):
            parts = [field[2].strip()]
            fields.append((field[1].lower(), parts))
        else:
            parts = []
    headers = [(name, b" ".join(filter(None, parts))) for name, parts in fields]
    options = split_header_lowercase(headers, b"connection")
    lasting = b"close" not in options and (first.startswith(b"HTTP/1.1") or b"keep-alive" in options)
    # llama.cpp closes its connection after a stream of events, although it says that it keeps it.
    lasting &= not dict(headers).get(b"content-type", b"").lower().startswith(b"text/event-stream")
    return ResponseHead(int(status[1]), headers, CORRECT_HEAD.fullmatch(data) is not None, lasting)


class ParserStage(Enum):
    """The part of an answer that comes next."""

    HEAD = auto()
    COUNTED = auto()
    UNTIL_CLOSED = auto()
    CHUNK_SIZE = auto()
    CHUNK = auto()
    CHUNK_END = auto()
    TRAILERS = auto()
    NOTHING = auto()


class ResponseParser:
    """The answer to one request. `status` is 0 until its head has come. Trailers are read and left out."""

    def __init__(self, method: str) -> None:
        self.status = 0
        self.headers: Headers = []
        self._method = method
        self._next = ParserStage.HEAD
        self._trusted = True
        self._buffer = bytearray()
        self._left = 0
        self._skipped_bytes = 0

    @property
    def is_complete(self) -> bool:
        """Whether the whole answer has come."""
        return self._next is ParserStage.NOTHING

    @property
    def reusable(self) -> bool:
        """Whether the next bytes on the connection can only be the answer to a next request."""
        return self.is_complete and self._trusted

    def feed_eof(self) -> None:
        """Note that the service has closed the connection in good order."""
        self._trusted = False
        if self._next in (ParserStage.UNTIL_CLOSED, ParserStage.TRAILERS):
            self._next = ParserStage.NOTHING

    def feed(self, data: bytes, body: list[bytes]) -> None:
        """Read the next bytes, and append those of the body to `body`. Raises InvalidResponseError."""
        at = 0
        while at < len(data):
            if self._next is ParserStage.HEAD:
                at = self._read_head(data, at)
            elif self._next in (ParserStage.COUNTED, ParserStage.CHUNK):
                piece = data[at : at + self._left]
                body.append(piece)
                at, self._left = at + len(piece), self._left - len(piece)
                if not self._left:
                    self._next = (
                        ParserStage.NOTHING if self._next is ParserStage.COUNTED else ParserStage.CHUNK_END
                    )
            elif self._next is ParserStage.UNTIL_CLOSED:
                body.append(data[at:])
                return
            elif self._next is ParserStage.NOTHING:
                self._trusted = False
                return
            else:
                at = self._read_line(data, at)

    def _read_head(self, data: bytes, at: int) -> int:
        if not self._buffer and data[at] in b"\r\n":
            self._trusted = False
            self._count_skipped(1)
            return at + 1
        before = len(self._buffer)
        self._buffer += data[at : at + HEAD_MAX_BYTES + 1]
        end = locate_head_end(self._buffer, before)
        if not end:
            return len(data)
        head = parse_response_head(bytes(self._buffer[:end]))
        self._buffer.clear()
        self._trusted &= head.correct
        if head.status == SWITCHING:
            raise InvalidResponseError("it switched to another protocol, which the request did not offer")
        if head.status < 200:  # 100 and 103 come before the answer
            self._count_skipped(end)
        else:
            self._begin_body(head)
        return at + end - before

    def _begin_body(self, head: ResponseHead) -> None:
        """Decide where the body ends (RFC 9112, 6.3), and leave at most one header that tells its length."""
        codings, lengths = (
            split_header_lowercase(head.headers, b"transfer-encoding"),
            split_header_lowercase(head.headers, b"content-length"),
        )
        chunked = b"chunked" in codings
        numbers = set() if chunked else {int(text) for text in lengths if LENGTH.fullmatch(text)}
        if len(numbers) > 1:
            raise InvalidResponseError("its answer has several lengths that differ")
        length = numbers.pop() if numbers else None
        framing = (codings, lengths)
        self._trusted &= head.lasting and framing in (
            ([b"chunked"], []),
            ([], [b"%d" % (length or 0)]),
            ([], []),
        )
        self.status = head.status
        self.headers = [header for header in head.headers if header[0] != b"content-length"]
        if length is not None:
            self.headers.append((b"content-length", b"%d" % length))
        if self._method == "HEAD" or head.status in NO_BODY:
            # Careless servers send the body all the same, and it may arrive after the next request has left.
            self._trusted &= self._method != "HEAD" and not chunked and not length
            self._next = ParserStage.NOTHING
        elif chunked:
            self._next = ParserStage.CHUNK_SIZE
        elif length is None:
            self._next = ParserStage.UNTIL_CLOSED
        else:
            self._next, self._left = ParserStage.COUNTED if length else ParserStage.NOTHING, length

    def _read_line(self, data: bytes, at: int) -> int:
        """Read a line of a chunked body: a size, the end of a chunk, or a trailer."""
        end = data.find(b"\n", at) + 1
        self._buffer += data[at : end or len(data)]
        if len(self._buffer) > HEAD_MAX_BYTES:
            raise InvalidResponseError("a line between the chunks of its answer has no end")
        if not end:
            return len(data)
        self._trusted &= self._buffer.endswith(b"\r\n")
        line = bytes(self._buffer[:-1]).removesuffix(b"\r")
        self._buffer.clear()
        if self._next is ParserStage.TRAILERS:
            self._count_skipped(len(line))
            self._trusted &= not line or FIELD.match(line) is not None
            self._next = ParserStage.TRAILERS if line else ParserStage.NOTHING
        elif self._next is ParserStage.CHUNK_END:
            if line:
                raise InvalidResponseError("a chunk of its answer is longer than it says")
            self._next = ParserStage.CHUNK_SIZE
        elif size := CHUNK_SIZE.fullmatch(line):
            self._left = int(size[1], 16)
            self._next = ParserStage.CHUNK if self._left else ParserStage.TRAILERS
        else:
            raise InvalidResponseError(f"a chunk of its answer has the size {line[:20]!r}")
        return end

    def _count_skipped(self, count: int) -> None:
        self._skipped_bytes += count
        if self._skipped_bytes > HEAD_MAX_BYTES:
            raise InvalidResponseError(
                f"its answer has more than {HEAD_MAX_BYTES >> 10} KiB that are neither head nor body"
            )
