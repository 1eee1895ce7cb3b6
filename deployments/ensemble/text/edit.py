"""Set members of allocations in the text of an ensemble. Its comments, its order and its anchors stay."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from deployments.ensemble.text.load import as_yaml

_WRAPPERS = ("V1", "ensembleV1")
# The text between two places, and what replaces it.
Edit = tuple[int, int, str]
Members = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class _Node:
    """The first event of a value. A map also has the events of its keys, each with its value."""

    event: Any
    members: list[tuple[Any, _Node]]

    def named(self, *names: str) -> Iterator[_Node]:
        return (value for key, value in self.members if getattr(key, "value", None) in names)


def with_members(text: str, wanted: Mapping[str, Members]) -> str:
    """Return the text of a valid ensemble, in which allocations have these members. Values are written as given.

    An allocation that a merge brings is not found. One that merges a changed one changes with it.
    """
    text = as_yaml(text.removeprefix("\ufeff"))
    events = yaml.parse(text, Loader=yaml.CSafeLoader)
    root = _read(next(event for event in events if isinstance(event, yaml.NodeEvent)), events)
    edits = [
        edit
        for top in (root, *root.named(*_WRAPPERS))
        for allocations in top.named("allocations")
        for key, allocation in allocations.members
        if (members := wanted.get(getattr(key, "value", "")))
        for edit in _edits(allocation, members)
    ]
    pieces, done = [], 0
    for start, end, new in sorted(edits):
        pieces += [text[done:start], new]
        done = end
    return "".join(pieces) + text[done:]


def _read(first: Any, events: Iterator[Any]) -> _Node:
    inner = []
    if isinstance(first, yaml.CollectionStartEvent):
        while not isinstance(event := next(events), yaml.CollectionEndEvent):
            inner.append(_read(event, events))
    if not isinstance(first, yaml.MappingStartEvent):
        return _Node(first, [])
    return _Node(first, [(key.event, value) for key, value in zip(inner[::2], inner[1::2], strict=True)])


def _edits(allocation: _Node, members: Members) -> Iterator[Edit]:
    event = allocation.event
    if isinstance(event, yaml.AliasEvent):
        own = "".join(f", {name}: {value}" for name, value in members.items())
        yield *_span(event), f"{{<<: *{event.anchor}{own}}}"
        return
    first = allocation.members[0][0]
    between = ", " if event.flow_style else "\n" + " " * first.start_mark.column
    quote = '"' if getattr(first, "style", "") == '"' else ""  # JSON stays JSON
    for name, value in members.items():
        if old := next(allocation.named(name), None):
            anchor = old.event.anchor if isinstance(old.event, yaml.ScalarEvent) else None
            start, end = _span(old.event)
            yield start, end, (" " if start == end else "") + (f"&{anchor} {value}" if anchor else value)
        else:
            yield first.start_mark.index, first.start_mark.index, f"{quote}{name}{quote}: {value}{between}"


def _span(event: Any) -> tuple[int, int]:
    return event.start_mark.index, event.end_mark.index
