"""Groups instances, so that one action covers all instances that have the same reason."""

from collections.abc import Callable, Hashable, Iterable, Iterator

from capabilities.rules.statements import Statement
from deployments.engine.plan import Action, Discard, Retire
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired


def group_instances[Key: Hashable](
    instances: Iterable[Instance], key: Callable[[Instance], Key]
) -> dict[Key, tuple[Instance, ...]]:
    """Group instances by a key, keeping their order."""
    groups: dict[Key, list[Instance]] = {}
    for instance in instances:
        groups.setdefault(key(instance), []).append(instance)
    return {group_key: tuple(group) for group_key, group in groups.items()}


def group_by_reason(
    instances: Iterable[Instance], find_reason: Callable[[Instance], Statement | None]
) -> dict[Statement, tuple[Instance, ...]]:
    """Group instances by their reason for an action. Instances without a reason are left out."""
    return {reason: group for reason, group in group_instances(instances, find_reason).items() if reason}


def retire_or_discard(reason: Statement, instances: Iterable[Instance]) -> Iterator[Action]:
    """End instances permanently: discard those that have only reserved capacity, and retire the others."""
    unretired = (instance for instance in instances if not instance.retired)
    for held, group in group_instances(unretired, lambda instance: instance.desired is Desired.HOLD).items():
        yield Discard(reason, group) if held else Retire(reason, group)
