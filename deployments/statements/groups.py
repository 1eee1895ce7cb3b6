"""Names the groups of a deployment (its ensemble nodes) in sentences."""

from collections.abc import Collection
from typing import Final

# `run`, templates and compose files give their only group one of these names. No person has chosen them.
GENERATED_GROUP_NAMES: Final = frozenset({"here", "node1"})


def is_unnamed_group(groups: Collection[str]) -> bool:
    """Return whether this is a single group with a generated name."""
    return len(groups) == 1 and GENERATED_GROUP_NAMES.issuperset(groups)


def format_group_names(groups: Collection[str]) -> str:
    """Return the names of groups for a sentence, or "the workload" for the one that has a generated name."""
    return "the workload" if is_unnamed_group(groups) else ", ".join(groups)


def format_subject(subject: str, default: str = "") -> str:
    """Return a group, or a service as `group.service`, without a generated group name. `default` stands for none."""
    group, _, service = subject.partition(".")
    return service or default if group in GENERATED_GROUP_NAMES else subject


def format_subjects(subjects: str) -> str:
    """Return a list of groups or services, separated by commas, without generated group names."""
    return ", ".join(filter(None, map(format_subject, subjects.split(", "))))
