"""Groups of instances, so that one action covers all with the same reason."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TypeVar

from deployments.engine.plan import Action, Discard, Retire
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired

Key = TypeVar("Key", bound=Hashable)


def grouped(instances: Iterable[Instance], key: Callable[[Instance], Key]) -> dict[Key, tuple[Instance, ...]]:
    """Return the instances by a key, in their order."""
    groups: dict[Key, list[Instance]] = {}
    for one in instances:
        groups.setdefault(key(one), []).append(one)
    return {name: tuple(members) for name, members in groups.items()}


def given_up(why: str, instances: Iterable[Instance]) -> Iterator[Action]:
    """Yield the actions that end instances for good. Those that have only held room are forgotten."""
    unretired = (one for one in instances if not one.retired)
    for held, group in grouped(unretired, lambda one: one.desired is Desired.HOLD).items():
        yield Discard(why, group) if held else Retire(why, group)
