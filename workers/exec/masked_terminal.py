"""Hides the values of secrets in the terminal of `run --tty`, whose output does not pass through the log."""

from itertools import takewhile

from deployments.secrets.rules.masking import MASK, MIN_BYTES, SecretMasks, StreamReplacer
from deployments.worker_interfaces import Terminal

STDOUT = 1


class MaskedTerminal:
    """A terminal with one stream, whose output has `***` for each secret; implements `Terminal`."""

    def __init__(self, terminal: Terminal, masks: SecretMasks) -> None:
        self.handle = terminal.handle
        self._terminal = terminal
        self._replacer = StreamReplacer((value, MASK) for value, _ in masks.pairs)
        # A few bytes that may begin a secret are shown at once, because they may be the echo of a key.
        self._shown = b""

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        while True:
            output = self._terminal.read()
            pieces = self._replacer.feed((0, STDOUT, output[1])) if output else self._replacer.flush()
            text = b"".join(piece[2] for piece in pieces)
            repeated = sum(takewhile(bool, map(int.__eq__, text, self._shown, strict=False)))
            text, self._shown = text[repeated:], b"" if text[repeated:] else self._shown[repeated:]
            if len(held := self._replacer.get_held_text(STDOUT)) < MIN_BYTES:
                text, self._shown = text + held[len(self._shown) :], held
            if text:
                return "stdout", text
            if output is None:
                return None

    def write(self, data: bytes) -> None:
        self._terminal.write(data)

    def close_input(self) -> None:
        self._terminal.close_input()

    def resize(self, rows: int, columns: int) -> None:
        self._terminal.resize(rows, columns)

    def signal(self, name: str) -> None:
        self._terminal.signal(name)

    def wait(self) -> int:
        return self._terminal.wait()

    def close(self) -> None:
        self._terminal.close()
