"""Read how the instances of an allocation are replaced: by an update, and by one that goes back."""

from __future__ import annotations

from typing import Final

from deployments.spec.ensemble import fragments, limits
from deployments.spec.ensemble.members.fields import Fields, Shape, read_duration
from deployments.spec.ensemble.model import CONTINUE, FAILURE_ACTIONS, ORDERS, PAUSE, UpdateSpec

# The answers to a failure, the default first. An update that goes back cannot go back once more.
ACTIONS: Final = {"update": FAILURE_ACTIONS, "rollback": (PAUSE, CONTINUE)}
LONGEST_S: Final = 86_400


def _members(key: str) -> fragments.Schema:
    return {
        "order": fragments.one_of(ORDERS, "whether the new instance starts beside the old one, or after it"),
        "parallelism": fragments.COUNT | {"default": 1, "description": "copies at a time; 0: all"},
        "delay": fragments.duration("the pause before the next copies"),
        "monitor": fragments.duration("how long a new instance has to stay up"),
        "failure_action": fragments.one_of(ACTIONS[key], "what a failure does", ACTIONS[key][0]),
        "max_failure_ratio": {
            "type": "number",
            "minimum": 0,
            "maximum": 1,
            "description": "the share of the copies that may fail",
        },
    }


UPDATE: Final = fragments.members(_members("update"), "how a new version replaces its instances")
ROLLBACK: Final = fragments.members(_members("rollback"), "how an update that goes back replaces them")


def read_update(top: Fields, key: str) -> UpdateSpec | None:
    """Return the member `update` or `rollback`, or None if it is missing."""
    given = top.child(key, Shape(key, UPDATE["properties"].keys()))
    if given is None:
        return None
    ratio = given.number("max_failure_ratio") or 0
    if not 0 <= ratio <= 1:
        given.error("max_failure_ratio", "must be a number from 0 to 1", "0.25 lets one copy of four fail")
    return UpdateSpec(
        order=given.choice("order", ORDERS, ""),
        parallelism=given.integer("parallelism", 0, limits.PROJECT_COPIES.most, default=1),
        delay_ns=read_duration(given, "delay", zero=True, most_s=LONGEST_S) or 0,
        monitor_ns=read_duration(given, "monitor", zero=True, most_s=LONGEST_S) or 0,
        failure_action=given.choice("failure_action", ACTIONS[key], ACTIONS[key][0]),
        max_failure_ratio=float(ratio),
    )
