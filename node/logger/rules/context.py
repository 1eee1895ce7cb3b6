"""The ids of the request, deployment and allocation that every log line inside a block carries."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from functools import wraps
from types import MappingProxyType
from typing import Final

IDS: Final = ("request", "deployment", "allocation", "trace")
REQUEST_ID: Final = re.compile(r"[A-Za-z0-9._:-]{1,64}")
_NOTHING: Final[Mapping[str, str]] = MappingProxyType({})
_bound: ContextVar[Mapping[str, str]] = ContextVar("dms_log_ids", default=_NOTHING)
# For a name of `about`: what continues the trace of such a thing, given a span's name and the thing's key.
FOLLOWERS: Final[dict[str, Callable[[str, str], AbstractContextManager[None]]]] = {}


def get_log_ids() -> Mapping[str, str]:
    """Return the ids of the current block."""
    return _bound.get()


def get_request_id() -> str:
    """Return the id of the request that is being served; empty outside of one."""
    return get_log_ids().get("request", "")


@contextmanager
def bind_log_ids(**ids: str) -> Iterator[None]:
    """Add these ids (of `IDS`) to all log lines inside the block. Empty ones change nothing."""
    unknown = set(ids) - set(IDS)
    if unknown:
        raise ValueError(f"no log line has {', '.join(sorted(unknown))}; there are {', '.join(IDS)}")
    token = _bound.set({**get_log_ids(), **{name: value for name, value in ids.items() if value}})
    try:
        yield
    finally:
        _bound.reset(token)


def with_log_id[**P, R](name: str, *, span: str = "") -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Bind a function's first argument, a key, under `name` while it runs, and continue the trace of that thing.

    The span has the name of the function, unless `span` is given.
    """

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
            key, follow = str(args[0]) if args else "", FOLLOWERS.get(name)
            with (
                bind_log_ids(**{name: key}),
                follow(span or function.__name__, key) if follow else nullcontext(),
            ):
                return function(*args, **kwargs)

        return wrapper

    return decorate


def wrap_with_current_context[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Return `function` for other threads: it runs with the ids and in the trace of this block."""
    context = copy_context()
    return lambda *args, **kwargs: context.copy().run(function, *args, **kwargs)


def set_log_ids(**ids: str) -> None:
    """Set the ids of this thread's log lines from now on, for hooks whose start and end are separate functions."""
    _bound.set({name: value for name, value in ids.items() if value} if ids else _NOTHING)
