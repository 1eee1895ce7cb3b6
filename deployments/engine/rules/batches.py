"""Groups of instances, so that one action covers all with the same reason."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TypeVar

from deployments.engine.plan import Action, Discard, Retire
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired

Key = TypeVar("Key", bound=Hashable)


def group_instances(
    instances: Iterable[Instance], key: Callable[[Instance], Key]
) -> dict[Key, tuple[Instance, ...]]:
    """Return the instances by a key, in their order."""
    groups: dict[Key, list[Instance]] = {}
    for instance in instances:
        groups.setdefault(key(instance), []).append(instance)
    return {name: tuple(members) for name, members in groups.items()}


def retire_or_discard(reason: str, instances: Iterable[Instance]) -> Iterator[Action]:
    """Yield the actions that end instances for good. Those that have only held room are forgotten."""
    unretired = (instance for instance in instances if not instance.retired)
    for held, group in group_instances(unretired, lambda instance: instance.desired is Desired.HOLD).items():
        yield Discard(reason, group) if held else Retire(reason, group)
