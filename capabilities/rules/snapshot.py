"""Lets a batch read once what all its members ask, such as the nodes of the site or the quota of an owner."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Final, TypeVarTuple, cast

Arguments = TypeVarTuple("Arguments")
_answers: Final[ContextVar[dict[Hashable, object] | None]] = ContextVar("snapshot", default=None)


@contextmanager
def cache_reads() -> Iterator[None]:
    """Let the functions with `read_once` repeat their first answers. Use it within one short transaction."""
    token = _answers.set({})
    try:
        yield
    finally:
        _answers.reset(token)


def read_once[*Arguments, Answer](read: Callable[[*Arguments], Answer]) -> Callable[[*Arguments], Answer]:
    """Keep the answers of a function during a snapshot. Callers must not change them."""

    @wraps(read)
    def remembering(*arguments: *Arguments) -> Answer:
        if (answers := _answers.get()) is None:
            return read(*arguments)
        if (key := (read, arguments)) not in answers:
            answers[key] = read(*arguments)
        return cast(Answer, answers[key])

    return remembering


def read_in_groups[Subject: Hashable, Answer](
    read: Callable[[Sequence[Subject]], Sequence[Answer]],
) -> Callable[[Subject], Answer]:
    """Turn a function with one answer for each of several subjects into a `read_once` function of one subject.

    The first call for a subject reads its whole group; see `group_reads`.
    """

    def read_one(subject: Subject) -> Answer:
        if (answers := _answers.get()) is None:
            return read([subject])[0]
        if (read, subject) not in answers:
            group = cast(Sequence[Subject], answers.get((group_reads, subject), [subject]))
            for other, answer in zip(group, read(group), strict=True):
                answers.setdefault((read, other), answer)
        return cast(Answer, answers[read, subject])

    return read_one


def group_reads(subjects: Sequence[Hashable]) -> None:
    """Let the functions from `read_in_groups` read these subjects together. It has no effect outside a snapshot."""
    if (answers := _answers.get()) is not None:
        answers.update({(group_reads, subject): subjects for subject in subjects})


def invalidate_cached_reads() -> None:
    """Let the snapshot read everything again, after a write that changes one of its answers."""
    if answers := _answers.get():
        answers.clear()
