"""The type of the fixture that talks to the Go program."""

from collections.abc import Callable, Iterable

GoProgram = Callable[[Iterable[tuple[str, bytes]]], list[bytes]]
