"""Lets a batch read once what all its members ask, such as the nodes of the site or the quota of an owner."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Final, TypeVar, TypeVarTuple, cast

Arguments = TypeVarTuple("Arguments")
Answer = TypeVar("Answer")
_answers: Final[ContextVar[dict[Hashable, object] | None]] = ContextVar("snapshot", default=None)


@contextmanager
def cache_reads() -> Iterator[None]:
    """Let the functions with `read_once` repeat their first answers. Use it within one short transaction."""
    token = _answers.set({})
    try:
        yield
    finally:
        _answers.reset(token)


def read_once(read: Callable[[*Arguments], Answer]) -> Callable[[*Arguments], Answer]:
    """Keep the answers of a function during a snapshot. Callers must not change them."""

    @wraps(read)
    def remembering(*arguments: *Arguments) -> Answer:
        if (answers := _answers.get()) is None:
            return read(*arguments)
        if (key := (read, arguments)) not in answers:
            answers[key] = read(*arguments)
        return cast(Answer, answers[key])

    return remembering


def invalidate_cached_reads() -> None:
    """Let the snapshot read everything again, after a write that changes one of its answers."""
    if answers := _answers.get():
        answers.clear()
