"""Groups of instances, so that one action covers all with the same reason."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import TypeVar

from deployments.engine.subjects import Instance

Key = TypeVar("Key", bound=Hashable)


def grouped(instances: Iterable[Instance], key: Callable[[Instance], Key]) -> dict[Key, tuple[Instance, ...]]:
    """Return the instances by a key, in their order."""
    groups: dict[Key, list[Instance]] = {}
    for one in instances:
        groups.setdefault(key(one), []).append(one)
    return {name: tuple(members) for name, members in groups.items()}
