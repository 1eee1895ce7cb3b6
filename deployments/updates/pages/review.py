"""The pages' view of a difference, and of a draft whose base is no longer the wanted version."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace

from deployments.ensemble.parse import parse_ensemble
from deployments.models import Deployment
from deployments.updates.rules.difference import Difference, Fate, Item
from deployments.updates.rules.text_diff import merge_three_way
from deployments.updates.selectors import Entry, build_history_entries, defer_version_documents

_NUMBER = re.compile(r"-[0-9]+$")
_ORDER = (Fate.CHANGES, Fate.COMES, Fate.GOES, Fate.STAYS)


@dataclass(frozen=True, slots=True)
class DifferenceLine:
    """The copies of a service to which the same happens."""

    names: list[str]
    item: Item


@dataclass(frozen=True, slots=True)
class VersionDraft:
    """A text, and the number of the version from which somebody began it.

    `overtaken` is the version that has become the wanted one since. With `combined`, the text has its changes, too.
    `compose_file` yields the text, and is what the person reads and edits.
    """

    text: str
    base: int
    overtaken: Entry | None = None
    since: int = 0
    combined: bool = False
    compose_file: str = ""

    @property
    def shown(self) -> str:
        """The text for the editor."""
        return self.compose_file or self.text


def group_difference_lines(difference: Difference) -> list[DifferenceLine]:
    """Return the lines of a difference's table, with those that stay as they are at its end."""
    lines: dict[Item, DifferenceLine] = {}
    for item in sorted(
        difference.allocations, key=lambda change: (_ORDER.index(change.fate), not change.members)
    ):
        alike = replace(item, name=_NUMBER.sub("", item.name))
        lines.setdefault(alike, DifferenceLine([], item)).names.append(item.name)
    return list(lines.values())


def list_allocations_with_gap(lines: Iterable[DifferenceLine]) -> list[str]:
    """Return the allocations that end before their successors start."""
    return [name for line in lines if line.item.gap for name in line.names]


def rebase_draft(deployment: Deployment, draft: VersionDraft) -> VersionDraft:
    """Return the draft as one of the wanted version. It takes in the changes of that, if they are at other lines."""
    wanted = deployment.version
    if draft.base == wanted.number:
        return draft
    [entry] = build_history_entries(defer_version_documents(deployment.versions.filter(pk=wanted.pk)))
    # A higher base has failed. Its changes are what the draft is about, so they must not be merged away.
    base = deployment.versions.filter(number=draft.base, number__lt=wanted.number).first()
    text = merge_three_way(base.source, draft.text, wanted.source) if base else None
    combined = text is not None and parse_ensemble(text, stored=True).ensemble is not None
    return VersionDraft(text if text and combined else draft.text, wanted.number, entry, draft.base, combined)
