"""The tree of a YAML or JSON document: scalars, sequences and mappings with their places in the text."""

from collections.abc import Mapping as MappingABC
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final

from deployments.ensemble.problems import SourcePosition


class Unfilled:
    """The value of a scalar with a reported error, such as a mark that is not filled in. Further checks skip it."""


# A long text counts as several values, so that many aliases of it reach the limit too.
CHARACTERS_PER_UNIT: Final = 64
UNFILLED: Final = Unfilled()
# The tag of a text with `${secret:name}`. Its literal `${` are still written as `$${`.
SECRETS: Final = "secrets"
Value = None | bool | int | Decimal | str | Unfilled


@dataclass(eq=False, slots=True)
class Scalar:
    """A single value: `text` is as written, `value` as YAML 1.2 resolves it.

    Only values of compose files and texts that name secrets (`SECRETS`) have a `tag`.
    """

    text: str
    value: Value
    mark: SourcePosition
    units: int = 1
    depth: int = 0
    tag: str = ""


@dataclass(eq=False, slots=True)
class Sequence:
    """A list. `units` is its size with all aliases expanded, `depth` the number of levels in it."""

    items: list[Tree]
    mark: SourcePosition
    units: int = 1
    depth: int = 1
    tag: str = ""


@dataclass(eq=False, slots=True)
class Mapping:
    """A map with text keys; `marks` holds the place of each key. The values of `anchor_keys` define anchors."""

    items: dict[str, Tree]
    mark: SourcePosition
    marks: dict[str, SourcePosition] = field(default_factory=dict)
    units: int = 1
    depth: int = 1
    tag: str = ""
    anchor_keys: set[str] | None = None  # only of a document's root

    def locate_key(self, key: str) -> SourcePosition:
        """Return where `key` is written, or where the map begins."""
        return self.marks.get(key, self.mark)


Tree = Scalar | Sequence | Mapping


def describe_node_type(node: Tree) -> str:
    """Return the kind of the node in words for people: a map, a list, the number 5, ..."""
    if isinstance(node, Mapping):
        return "a map"
    if isinstance(node, Sequence):
        return "a list"
    if node.value is None:
        return "empty"
    if isinstance(node.value, bool):
        return f"the truth value {node.text[:40]}"
    if isinstance(node.value, int | Decimal):
        return f"the number {node.text[:40]}"
    return "empty text" if not node.text else "text"


def count_tree_values(node: Tree) -> int:
    """Return the size of a tree, counted as the loader counts it. After a merge, `units` does not have it."""
    if isinstance(node, Mapping):
        return 1 + sum(count_text_units(key) + count_tree_values(item) for key, item in node.items.items())
    if isinstance(node, Sequence):
        return 1 + sum(map(count_tree_values, node.items))
    return count_text_units(node.text)


def count_text_units(text: str) -> int:
    """Return as how many values a text counts."""
    return 1 + len(text) // CHARACTERS_PER_UNIT


def tree_to_json(node: Tree) -> Any:
    """Return the node as JSON values: whole numbers as int, others as float."""
    if isinstance(node, Mapping):
        return {key: tree_to_json(value) for key, value in node.items.items()}
    if isinstance(node, Sequence):
        return [tree_to_json(value) for value in node.items]
    if isinstance(node.value, Decimal):
        return float(node.value)
    return None if isinstance(node.value, Unfilled) else node.value


def json_to_tree(value: Any, mark: SourcePosition | None = None) -> Tree:
    """Return JSON values as a tree without places. Raise ValueError for values that JSON cannot hold, such as NaN."""
    mark = mark or SourcePosition()
    if isinstance(value, MappingABC):
        children = {str(key): json_to_tree(item, mark) for key, item in value.items()}
        units = 1 + sum(child.units for child in children.values())
        return Mapping(children, mark, {}, units, 1 + max((c.depth for c in children.values()), default=0))
    if isinstance(value, list | tuple):
        items = [json_to_tree(item, mark) for item in value]
        units = 1 + sum(child.units for child in items)
        return Sequence(items, mark, units, 1 + max((child.depth for child in items), default=0))
    if value is None or isinstance(value, bool):
        return Scalar({None: "null", True: "true", False: "false"}[value], value, mark)
    if isinstance(value, int | str):
        return Scalar(str(value), value, mark, count_text_units(str(value)))
    if isinstance(value, float):
        number = Decimal(repr(value))
        if not number.is_finite():
            raise ValueError(f"{value} is not a finite number")
        return Scalar(repr(value), number, mark)
    raise ValueError(f"{type(value).__name__} has no place in an ensemble")
