"""Removes the output that comes twice when this process attaches to a running container.

The engine does not say at which byte an attached stream begins. A line that is written around that moment may be both
in the engine's log and in the stream, and only its text shows that.
"""


class OverlapFilter:
    """Drops the beginning of an attached stream as far as it repeats the end of `logged`.

    `logged` must hold only the lines since the request to attach, because a job may really print a line again.
    """

    def __init__(self, logged: bytes) -> None:
        self._logged = logged
        self._held = b""

    def drop_repeated(self, text: bytes) -> bytes:
        """Return the new part of the stream's next text. Hold it back while a longer overlap is possible."""
        if not self._logged:
            return text
        self._held += text
        if self._logged.find(self._held, 0, -1) >= 0:
            return b""
        return self.flush()

    def flush(self) -> bytes:
        """Return the new part of what is held back. All later text is new."""
        text = self._held[measure_overlap(self._logged, self._held) :]
        self._logged = self._held = b""
        return text


def measure_overlap(first: bytes, second: bytes) -> int:
    """Return the length of the longest end of `first` with which `second` begins.

    This is the search of Knuth, Morris and Pratt. Trying each length would take quadratic time on repetitive output.
    """
    pattern = second[: len(first)]
    fallbacks = [0] * len(pattern)

    def extend_match(length: int, byte: int) -> int:
        while length and pattern[length] != byte:
            length = fallbacks[length - 1]
        return length + (pattern[length] == byte)

    for index in range(1, len(pattern)):
        fallbacks[index] = extend_match(fallbacks[index - 1], pattern[index])
    length = 0
    for byte in first[len(first) - len(pattern) :]:
        length = extend_match(length, byte)
    return length
