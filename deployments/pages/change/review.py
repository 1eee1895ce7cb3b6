"""The pages' view of a difference, and of a draft whose base is no longer the wanted version."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace

from deployments.lifecycle.change.rules.difference import Difference, Fate, Item
from deployments.lifecycle.change.selectors import Entry, entries_of, listed
from deployments.models import Deployment
from deployments.pages.rules.texts import merged
from deployments.spec.ensemble.parse import parse

_NUMBER = re.compile(r"-[0-9]+$")
_ORDER = (Fate.CHANGES, Fate.COMES, Fate.GOES, Fate.STAYS)


@dataclass(frozen=True, slots=True)
class Line:
    """The copies of a service to which the same happens."""

    names: list[str]
    item: Item


@dataclass(frozen=True, slots=True)
class Draft:
    """A text, and the number of the version from which somebody began it.

    `overtaken` is the version that has become the wanted one since. With `combined`, the text has its changes, too.
    """

    text: str
    base: int
    overtaken: Entry | None = None
    since: int = 0
    combined: bool = False


def lines_of(difference: Difference) -> list[Line]:
    """Return the lines of a difference's table, with those that stay as they are at its end."""
    found: dict[Item, Line] = {}
    for item in sorted(difference.allocations, key=lambda one: (_ORDER.index(one.fate), not one.members)):
        alike = replace(item, name=_NUMBER.sub("", item.name))
        found.setdefault(alike, Line([], item)).names.append(item.name)
    return list(found.values())


def gaps_in(lines: Iterable[Line]) -> list[str]:
    """Return the allocations that end before their successors start."""
    return [name for line in lines if line.item.gap for name in line.names]


def rebased(deployment: Deployment, draft: Draft) -> Draft:
    """Return the draft as one of the wanted version. It takes in the changes of that, if they are at other lines."""
    wanted = deployment.version
    if draft.base == wanted.number:
        return draft
    [entry] = entries_of(listed(deployment.versions.filter(pk=wanted.pk)))
    # A higher base has failed. Its changes are what the draft is about, so they must not be merged away.
    base = deployment.versions.filter(number=draft.base, number__lt=wanted.number).first()
    text = merged(base.source, draft.text, wanted.source) if base else None
    combined = text is not None and parse(text).ensemble is not None
    return Draft(text if text and combined else draft.text, wanted.number, entry, draft.base, combined)
