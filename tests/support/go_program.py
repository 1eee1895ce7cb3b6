"""The type of the fixture that talks to the Go program."""

from __future__ import annotations

from collections.abc import Callable, Iterable

GoProgram = Callable[[Iterable[tuple[str, bytes]]], list[bytes]]
