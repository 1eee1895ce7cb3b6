"""Readers for the members of a map: each checks one member and reports what is wrong with it.

A reader returns a default if the member is missing or wrong, so that one pass finds all errors of a document. The
result is used only if there are none.
"""

from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final

from capabilities.rules import units
from deployments.ensemble.problems import (
    ParserLimitError,
    Problem,
    ProblemReport,
    SourcePosition,
    join_field_path,
)
from deployments.ensemble.text.tree import UNFILLED, Scalar, Sequence, Tree, describe_node_type
from deployments.ensemble.text.tree import Mapping as MapNode

# As in compose files, keys with this prefix are free for anchors and for other programs.
EXTENSION_PREFIX: Final = "x-"


@dataclass(frozen=True, slots=True)
class MapShape:
    """The members that a map may have.

    `older` maps a former name to the current one, with a warning; `quiet` maps an equally good name without one.
    `hints` has hints for unknown names. These are errors, except the `tolerated` ones. A warning says that such a
    member is `unknown`.
    """

    what: str
    known: Set[str]
    older: Mapping[str, str] = field(default_factory=dict)
    quiet: Mapping[str, str] = field(default_factory=dict)
    hints: Mapping[str, str] = field(default_factory=dict)
    unknown: str = "ignored"
    member: str = "key"
    tolerated: Set[str] = frozenset()


@dataclass(frozen=True, slots=True)
class CurrentAllocation:
    """The allocation whose members are being read. Some of their rules depend on it."""

    name: str = ""
    dns_name: str = ""
    executor: str = ""


@dataclass(slots=True)
class ParseContext:
    """State that all readers of one document share.

    A `canonical` document is V1 JSON, where a bare number is in the base unit and scripts are base64. `most` is the
    number of values that templates may add. A `stored` one may have unknown keys, which releases up to 0.6 accepted.
    """

    report: ProblemReport
    canonical: bool = False
    most: int = 500_000
    offered_ports: tuple[int, int] = (0, 0)  # those that providers usually offer
    stored: bool = False
    spent: int = 0
    within: CurrentAllocation = CurrentAllocation()

    def spend(self, units: int, path: str, mark: SourcePosition) -> None:
        """Count the `units` values that a template adds. Raise ParserLimitError when they are too many."""
        self.spent += units
        if self.spent > self.most:
            message = f"the templates expand to more than {self.most} values"
            raise ParserLimitError(
                Problem(path, mark.line, mark.column, message, "use smaller or fewer templates")
            )


class FieldReader:
    """The members of one map, checked for unknown and older names."""

    __slots__ = ("context", "items", "mark", "node", "path", "report", "shape")

    def __init__(
        self, context: ParseContext, shape: MapShape, node: MapNode, path: str, mark: SourcePosition
    ) -> None:
        self.context = context
        self.report = context.report
        self.shape = shape
        self.node = node
        self.path = path
        self.mark = mark
        self.items = node.items
        if not node.items.keys() <= shape.known:
            self.items = dict(node.items)
            self._normalize_keys()

    def _normalize_keys(self) -> None:
        unknown = self.node.items.keys() - self.shape.known
        if self.report.has_too_many_errors or (self.context.stored and self.report.has_too_many_warnings):
            unknown &= self.shape.older.keys() | self.shape.quiet.keys()
        for key in sorted(unknown, key=lambda name: self.node.locate_key(name).line):
            path, mark = join_field_path(self.path, key), self.node.locate_key(key)
            if (name := self.shape.quiet.get(key)) is not None and name not in self.node.items:
                self.items[name] = self.items.pop(key)
                continue
            modern = self.shape.older.get(key) or name
            if modern is None:
                self._report_unknown_key(key, path, mark)
            elif modern in self.node.items:
                report = self.report.warn if self.context.stored else self.report.error
                message = f"`{key}` is an older form of `{modern}`, which is there too"
                report(path, mark, message, f"keep only `{modern}`")
            else:
                self.items[modern] = self.items.pop(key)
                self.report.warn(path, mark, f"`{key}` is an older form", f"write `{modern}`")

    def _report_unknown_key(self, key: str, path: str, mark: SourcePosition) -> None:
        if key.startswith(EXTENSION_PREFIX):
            return
        message = f"unknown {self.shape.member} `{key[:60]}`"
        hint = self.shape.hints.get(key) or self.report.suggest(key, self.shape.known)
        if self.context.stored or key in self.shape.tolerated:
            self.report.warn(path, mark, f"{message}; it is {self.shape.unknown}", hint)
        else:
            self.report.error(path, mark, message, hint)

    def error(self, key: str, message: str, hint: str = "") -> None:
        """Report an error in member `key`, at the place of its value."""
        node = self.items.get(key)
        mark = self.mark if node is None else node.mark
        self.report.error(join_field_path(self.path, key), mark, message, hint)

    def find(self, key: str, *, required: str = "") -> Tree | None:
        """Return the member, or None if it is missing or null. With `required` (a hint) that is an error."""
        node = self.items.get(key)
        if node is None or (isinstance(node, Scalar) and node.value is None):
            if required:
                self.error(key, f"{self.shape.what} needs `{key}`", required)
            return None
        if isinstance(node, Scalar) and node.value is UNFILLED:
            return None
        return node

    def read_text(self, key: str, *, required: str = "", may_be_empty: bool = False) -> str:
        """Return a text member; a bare number or truth value counts as the text that was written."""
        node = self.find(key, required=required)
        if node is None:
            return ""
        if not isinstance(node, Scalar):
            self.error(
                key, f"must be text, not {describe_node_type(node)}", required or "write a single value"
            )
            return ""
        if not node.text.strip() and not may_be_empty:
            self.error(key, "must not be empty", required or "leave the field out instead")
        return node.text

    def read_choice(self, key: str, choices: Collection[str], default: str, *, required: str = "") -> str:
        """Return a member that is one of `choices`."""
        node = self.find(key, required=required)
        if node is None:
            return default
        if not isinstance(node, Scalar):
            self.error(key, f"must be text, not {describe_node_type(node)}", f"one of: {', '.join(choices)}")
            return default
        if node.text in choices:
            return node.text
        shown = repr(node.text[:60]) if node.text else "empty text"
        self.error(
            key, f"must be one of {', '.join(choices)}, not {shown}", self.report.suggest(node.text, choices)
        )
        return default

    def read_boolean(self, key: str) -> bool | None:
        """Return a truth value, or None if the member is missing."""
        node = self.find(key)
        if node is None:
            return None
        value = node.value if isinstance(node, Scalar) else None
        if isinstance(value, bool):
            return value
        if isinstance(node, Scalar) and node.text.lower() in ("true", "false"):
            self.report.warn(
                join_field_path(self.path, key), node.mark, "a truth value in quotes", "write it bare"
            )
            return node.text.lower() == "true"
        self.error(
            key, f"must be true or false, not {describe_node_type(node)}", "YAML 1.2: `yes` and `on` are text"
        )
        return None

    def read_integer(self, key: str, low: int, high: int, *, required: str = "", default: int = 0) -> int:
        """Return a whole number between `low` and `high`."""
        node = self.find(key, required=required)
        value = self._parse_number(key, node) if node is not None else None
        if value is None:
            return default
        if value != value.to_integral_value() or not low <= value <= high:
            self.error(
                key, f"must be a whole number from {low} to {high}, not {_preview_scalar(node)}", required
            )
            return default
        return int(value)

    def read_number(self, key: str, *, required: str = "") -> Decimal | None:
        """Return a number, or None if it is missing or wrong."""
        node = self.find(key, required=required)
        return None if node is None else self._parse_number(key, node)

    def _parse_number(self, key: str, node: Tree) -> Decimal | None:
        if isinstance(node, Scalar) and not isinstance(node.value, bool):
            try:
                value = units.parse_bare_number(str(node.value) if isinstance(node.value, int) else node.text)
            except units.InvalidQuantityError as error:
                self.error(key, str(error), "give a plain number")
                return None
            if isinstance(node.value, str):
                self.report.warn(
                    join_field_path(self.path, key),
                    node.mark,
                    "a number in text",
                    f"write {node.text.strip()} bare",
                )
            return value
        self.error(key, f"must be a valid number, not {describe_node_type(node)}", "give a plain number")
        return None

    def read_quantity(
        self, key: str, unit_factors: dict[str, int], default: int, *, required: str = ""
    ) -> int | None:
        """Return an amount in the base unit; a bare number is in units of `default`."""
        node = self.find(key, required=required)
        if node is None:
            return None
        if not isinstance(node, Scalar) or isinstance(node.value, bool):
            self.error(key, f"must be a valid number, not {describe_node_type(node)}", required)
            return None
        text = str(node.value) if isinstance(node.value, int) else node.text
        try:
            amount = units.parse_quantity(text, unit_factors, 1 if self.context.canonical else default)
        except units.InvalidQuantityError as error:
            self.error(key, str(error), required)
            return None
        if isinstance(node.value, str) and not any(letter.isalpha() for letter in node.text):
            self.report.warn(
                join_field_path(self.path, key),
                node.mark,
                "a number in text",
                f"write {node.text.strip()} bare",
            )
        return amount

    def read_list(
        self, key: str, *, single: str = "", required: str = "", hint: str = ""
    ) -> list[tuple[str, Tree]]:
        """Return the items of a list with their paths.

        With `single` (the modern form) one map or text in place of the list is accepted with a warning.
        """
        node = self.find(key, required=required)
        if node is None:
            return []
        path = join_field_path(self.path, key)
        if isinstance(node, Sequence):
            return [(join_field_path(path, index), item) for index, item in enumerate(node.items)]
        if single:
            self.report.warn(path, node.mark, f"`{key}` is {describe_node_type(node)}, an older form", single)
            return [(path, node)]
        self.error(
            key,
            f"must be a list, not {describe_node_type(node)}",
            hint or required or "write `- ` before each item",
        )
        return []

    def read_texts(self, key: str, *, single: str = "", required: str = "") -> tuple[str, ...]:
        """Return a list of non-empty texts."""
        values = []
        for path, item in self.read_list(key, single=single, required=required):
            text = read_item_text(self.context, item, path)
            if text:
                values.append(text)
        return tuple(values)

    def read_map(self, key: str) -> list[tuple[str, SourcePosition, Tree]]:
        """Return name, place and value of a map whose keys are free names."""
        node = self.find(key)
        if node is None:
            return []
        if not isinstance(node, MapNode):
            self.error(key, f"must be a map, not {describe_node_type(node)}", "write `name: value` lines")
            return []
        return [(name, node.locate_key(name), value) for name, value in node.items.items()]

    def open_child(self, key: str, shape: MapShape, *, required: str = "") -> FieldReader | None:
        """Return the readers for the members of a map inside this one."""
        node = self.find(key, required=required)
        if node is None:
            return None
        return open_field_reader(
            self.context, shape, node, join_field_path(self.path, key), self.node.locate_key(key), required
        )


def open_field_reader(
    context: ParseContext,
    shape: MapShape,
    node: Tree,
    path: str,
    mark: SourcePosition | None = None,
    hint: str = "",
) -> FieldReader | None:
    """Return the readers for the members of `node`; report an error and return None if it is no map."""
    if isinstance(node, MapNode):
        return FieldReader(context, shape, node, path, mark or node.mark)
    if isinstance(node, Scalar) and node.value is UNFILLED:
        return None
    context.report.error(
        path,
        node.mark,
        f"{shape.what} must be a map, not {describe_node_type(node)}",
        hint or f"fields: {', '.join(sorted(shape.known)[:12])}",
    )
    return None


def read_item_text(context: ParseContext, node: Tree, path: str, *, may_be_empty: bool = False) -> str:
    """Return a list's item as text; a number or truth value is accepted with a warning."""
    if not isinstance(node, Scalar) or node.value is None:
        context.report.error(
            path, node.mark, f"must be text, not {describe_node_type(node)}", "put it in quotes"
        )
        return ""
    if node.value is UNFILLED:
        return ""
    if not isinstance(node.value, str):
        context.report.warn(
            path, node.mark, f"{describe_node_type(node)} is taken as text", f'write "{node.text[:40]}"'
        )
    elif not node.text and not may_be_empty:
        context.report.error(path, node.mark, "must not be empty", "remove the item")
    return node.text


def _preview_scalar(node: Any) -> str:
    return node.text[:40] if isinstance(node, Scalar) else ""


# A bare number below this many nanoseconds (1 ms) was certainly meant in another unit.
_MIN_BARE_NS = 1_000_000


def read_duration(
    reader: FieldReader,
    key: str,
    *,
    example: str = "30s or 1m30s",
    zero: bool = False,
    max_s: float | None = None,
) -> int | None:
    """Return a duration in nanoseconds, or None if it is missing or wrong. With `zero` it may be 0."""
    node = reader.find(key)
    if node is None:
        return None
    hint = f"a duration such as {example}"
    if isinstance(node, Scalar) and isinstance(node.value, str):
        try:
            nanoseconds = units.parse_duration_ns(node.text)
        except units.InvalidQuantityError as error:
            reader.error(key, str(error), hint)
            return None
        if nanoseconds <= 0 and not zero:
            reader.error(key, f"{key} must be positive", hint)
            return None
    else:
        value = reader.read_number(key)
        if value is None:
            return None
        minimum = 1 if reader.context.canonical else _MIN_BARE_NS
        if not minimum <= value <= units.MAX_INTEGER and not (zero and value == 0):
            reader.error(key, f"{value} alone means nanoseconds, which is too short or too long", hint)
            return None
        nanoseconds = int(value)
    if max_s is not None and nanoseconds > max_s * 1e9:
        reader.error(key, f"{key} must be at most {max_s:g}s", hint)
        return None
    return nanoseconds
