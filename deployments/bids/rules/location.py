"""Compares the place of a machine with the `location` of an ensemble node."""

from collections.abc import Iterable, Mapping
from typing import Final

from node.profile.rules.location import normalize_continent

PLACE_PARTS: Final = ("continent", "country", "city")


def is_at_location(place: Mapping[str, str], rule: Mapping[str, object]) -> bool:
    """Say whether a place is known to have all that a rule names."""
    return all(
        place.get(key, "").lower() == _normalize_part(key, value).lower()
        for key, value in rule.items()
        if value
    )


def may_be_rejected(place: Mapping[str, str], rules: Iterable[Mapping[str, object]]) -> bool:
    """Say whether one of the rules names the place, or would if more were known about it."""
    unknown = {part for part in PLACE_PARTS if not place.get(part)}
    return any(
        is_at_location(place, {key: value for key, value in rule.items() if key not in unknown})
        for rule in rules
    )


def _normalize_part(key: str, value: object) -> str:
    return normalize_continent(str(value)) if key == "continent" else str(value)
