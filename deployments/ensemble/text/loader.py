"""Load YAML or JSON text into a tree with places, within limits, and recognise damage from copying and pasting.

The loader reads the parser's events one at a time. At each event it checks size, depth, number of aliases and the size
after expansion, so that a small text cannot expand without bounds. It constructs no objects from tags. `load` reports
what is wrong instead of raising an exception.

Text from a web page, a chat or a word processor may have characters that look like blanks and quotes, but are text to
YAML. Without a word about them, a file would mean something else than it shows.
"""

import re
from typing import Any, NoReturn

import yaml

from capabilities.config.numbers import NUMBERS, Numbers
from deployments.ensemble.problems import ProblemReport, SourcePosition, join_field_path
from deployments.ensemble.text.placeholders import (
    SECRET,
    find_unfilled_mark,
    find_unresolved_placeholder,
    list_unfilled_marks,
    unescape_placeholders,
)
from deployments.ensemble.text.scalars import NotFiniteError, resolve_scalar
from deployments.ensemble.text.source import decode_source
from deployments.ensemble.text.tree import (
    CHARACTERS_PER_UNIT,
    SECRETS,
    UNFILLED,
    Mapping,
    Scalar,
    Sequence,
    Tree,
    Value,
    describe_node_type,
)

_CORE = "tag:yaml.org,2002:"
_RESOLVED_TAGS = frozenset({f"{_CORE}{name}" for name in ("int", "float", "bool", "null")})
_CONTAINER_TAGS = {
    yaml.MappingStartEvent: (None, "!", f"{_CORE}map"),
    yaml.SequenceStartEvent: (None, "!", f"{_CORE}seq"),
}
# Compose files say with these tags how to merge. They are kept in the tree; everything else that has a tag is refused.
_MERGE_TAGS = frozenset({"!reset", "!override"})
# A command line is visible to every process of the machine, and most other texts to everybody who sees the deployment.
_SECRET_PLACES = re.compile(
    r"\.execution(?:\.params)?\.(?:(?:secret_)?environment\[\d+\]|registry_login\.password)$"
)
_NO_SECRETS = (
    "a secret cannot be part of this text",
    "put it into a variable of `environment`, or into a file: `files: [{path: .., secret: NAME}]`",
)
_SURROGATES = re.compile(r"(?<!\\)((?:\\\\)*)\\u([dD][89abAB][0-9a-fA-F]{2})\\u([dD][c-fC-F][0-9a-fA-F]{2})")

MessageAndHint = tuple[str, str]

_NAMES = {
    "\u00a0": "non-breaking space (U+00A0)",
    "\u202f": "narrow non-breaking space (U+202F)",
    "\u3000": "ideographic space (U+3000)",
    "\u200b": "invisible zero-width space (U+200B)",
    "\ufeff": "byte-order mark (U+FEFF) in the middle of the file",
}
_ODD = "\u00a0\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff"
_SPACE = re.compile(f"[{_ODD}]")
# `image:` or `-` with an odd space behind it is no key and no item, but one text.
_JOINED = re.compile(rf"(?:[\w.\"'-]+:|-)[{_ODD}]")
_QUOTED = re.compile(r"[“”„«‟].*[“”»]|[‘‚‹‛].*[’›]", re.DOTALL)
# Emoji and several scripts need the joiners U+200C and U+200D.
_JOINER = re.compile(r"[\u00a0\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]")
_INDENT = re.compile(rf"[ \t]*([{_ODD}])")
_FENCE = re.compile(r"[ \t]*(?:```|~~~)")


class _LoadAbortedError(Exception):
    """The loader gives up on the document; the reason is in the report."""


class _Frame:
    """A container that is being read."""

    __slots__ = ("anchor", "deepest", "index", "key", "key_mark", "merges", "node", "start")

    def __init__(self, node: Sequence | Mapping, anchor: str | None, start: int, index: int) -> None:
        self.node = node
        self.anchor = anchor
        self.start = start
        self.index = index
        self.deepest = 0
        self.key: str | None = None
        self.key_mark: SourcePosition = node.mark
        self.merges: list[Tree] = []


class _Loader:
    """Builds the tree of each document from the parser's events. The limits count for all of them together."""

    def __init__(
        self, text: str, report: ProblemReport, numbers: Numbers, literal: bool, several: bool
    ) -> None:
        self.several = several
        self.text = text
        self.literal = literal
        self.report = report
        self.numbers = numbers
        self.spent = 0
        self.aliases = 0
        self.anchors: dict[str, Tree | None] = {}
        self.stack: list[_Frame] = []
        self.roots: list[Tree] = []

    def run(self) -> list[Tree]:
        """Return the roots of the documents. Raise _LoadAbortedError or yaml.YAMLError."""
        parser = yaml.CSafeLoader(self.text)
        # Looked up once, because an ensemble may have half a million values.
        next_event, scalar_event, scalar = parser.get_event, yaml.ScalarEvent, self._handle_scalar
        try:
            documents = 0
            while (event := next_event()) is not None:
                cls = event.__class__
                if cls is scalar_event:
                    scalar(event)
                elif cls is yaml.MappingStartEvent or cls is yaml.SequenceStartEvent:
                    self._open(event)
                elif cls is yaml.MappingEndEvent or cls is yaml.SequenceEndEvent:
                    self._close()
                elif cls is yaml.AliasEvent:
                    self._handle_alias(event)
                elif cls is yaml.DocumentStartEvent:
                    documents += 1
                    if documents > 1 and not self.several:
                        self._stop(
                            _get_event_position(event),
                            "a second document begins",
                            "one file holds one ensemble",
                        )
        finally:
            parser.dispose()
        return self.roots

    def _stop(self, mark: SourcePosition, message: str, hint: str) -> NoReturn:
        self.report.error(self._format_current_path(), mark, message, hint)
        raise _LoadAbortedError

    def _format_current_path(self) -> str:
        path = ""
        for frame in self.stack:
            if isinstance(frame.node, Sequence):
                path = join_field_path(path, len(frame.node.items))
            elif frame.key is not None:
                path = join_field_path(path, frame.key)
        return path

    def _spend(self, units: int, mark: SourcePosition) -> None:
        self.spent += units
        if self.spent > self.numbers.ensemble_max_nodes:
            self._stop(
                mark,
                f"the document holds more than {self.numbers.ensemble_max_nodes} values once its aliases"
                " are expanded",
                "use fewer or smaller anchors, or split the ensemble",
            )

    def _track_depth(self, depth: int, mark: SourcePosition) -> None:
        if depth > self.numbers.ensemble_max_depth:
            self._stop(
                mark,
                f"nested deeper than {self.numbers.ensemble_max_depth} levels",
                "an ensemble needs fewer than 10 levels",
            )
        if self.stack and depth > self.stack[-1].deepest:
            self.stack[-1].deepest = depth

    def _handle_scalar(self, event: Any) -> None:
        text: str = event.value
        mark = _get_event_position(event)
        units = 1 + len(text) // CHARACTERS_PER_UNIT
        self._spend(units, mark)
        # Most values are bare words. They can hold no tag, placeholder or odd space, and skip those checks.
        if event.tag is not None or not text.isascii() or "{" in text:
            self._handle_special_scalar(event, mark, units)
        elif self._wants_key():
            self._handle_key(text, mark, event.implicit[0])
        else:
            value = self._resolve_scalar(text, mark) if event.implicit[0] else text
            self._add(Scalar(text, value, mark, units), event.anchor)

    def _handle_special_scalar(self, event: Any, mark: SourcePosition, units: int) -> None:
        text: str = event.value
        tag: str | None = event.tag
        plain = event.implicit[0] if tag is None else tag in _RESOLVED_TAGS
        merging = tag if self.literal and tag in _MERGE_TAGS else ""
        refused = tag is not None and not plain and not merging and tag not in ("!", f"{_CORE}str")
        if refused:
            self._refuse_tag(tag or "", mark)
        if self._wants_key():
            if plain and (odd := find_key_problem(text)):
                self.report.error(self._format_current_path(), mark, *odd)
            self._handle_key(text if self.literal else unescape_placeholders(text), mark, plain)
            return
        node = Scalar(text, text, mark, units, tag=merging or "")
        if refused:
            node.value = UNFILLED
        elif not self.literal and "${" in text and (problem := find_unresolved_placeholder(text)):
            self.report.error(self._format_current_path(), mark, *problem)
            node.value = UNFILLED
        elif not self.literal and "${secret:" in text and SECRET.search(text):
            node.tag = SECRETS
            if _SECRET_PLACES.search(self._format_current_path()) is None:
                self.report.error(self._format_current_path(), mark, *_NO_SECRETS)
                node.value = UNFILLED
        elif not self.literal and "${" in text:
            node.text = node.value = unescape_placeholders(text)
        elif plain and not text.isascii() and (problem := find_value_problem(text)):
            self.report.error(self._format_current_path(), mark, *problem)
            node.value = UNFILLED
        elif plain:
            if problem := find_text_problem(text):
                self.report.warn(self._format_current_path(), mark, *problem)
            node.value = self._resolve_scalar(text, mark)
        self._add(node, event.anchor)

    def _resolve_scalar(self, text: str, mark: SourcePosition) -> Value:
        try:
            return resolve_scalar(text)
        except NotFiniteError:
            self.report.error(
                self._format_current_path(), mark, f"{text} is not a finite number", "give a plain number"
            )
            return UNFILLED

    def _refuse_tag(self, tag: str, mark: SourcePosition) -> None:
        shown = tag.replace(_CORE, "!!")[:80]
        self.report.error(
            self._format_current_path(), mark, f"the tag {shown} is refused", "write plain YAML without tags"
        )

    def _open(self, event: Any) -> None:
        mark = _get_event_position(event)
        self._spend(1, mark)
        self._track_depth(len(self.stack) + 1, mark)
        merging = event.tag if self.literal and event.tag in _MERGE_TAGS else ""
        if not merging and event.tag not in _CONTAINER_TAGS[event.__class__]:
            self._refuse_tag(event.tag, mark)
        if event.anchor is not None:
            self.anchors[event.anchor] = None
        node: Sequence | Mapping
        node = Sequence([], mark) if event.__class__ is yaml.SequenceStartEvent else Mapping({}, mark)
        node.tag = merging
        self.stack.append(_Frame(node, event.anchor, self.spent - 1, event.start_mark.index))

    def _close(self) -> None:
        frame = self.stack.pop()
        node: Tree = frame.node
        node.units = self.spent - frame.start
        node.depth = max(1, frame.deepest - len(self.stack))
        if self.stack and frame.deepest > self.stack[-1].deepest:
            self.stack[-1].deepest = frame.deepest
        if frame.merges and isinstance(node, Mapping):
            _merge(node, frame.merges)
        if self._wants_key():
            self._report_bad_key(frame)
            return
        problem = (
            find_unfilled_mark(self.text, frame.index)
            if isinstance(node, Mapping) and len(node.items) <= 1
            else None
        )
        if problem:
            self.report.error(self._format_current_path(), node.mark, *problem)
            node = Scalar("", UNFILLED, node.mark)
        self._add(node, frame.anchor)

    def _report_bad_key(self, frame: _Frame) -> None:
        """Report a map or list in the place of a key, unless it is the inner half of a `{{ mark }}`."""
        parent = self.stack[-1]
        parent.key, parent.key_mark = "", frame.node.mark
        if find_unfilled_mark(self.text, parent.index) is None:
            parent.key = None
            self.report.error(
                self._format_current_path(),
                frame.node.mark,
                f"a key must be text, not {describe_node_type(frame.node)}",
                "write `key: value`",
            )
            parent.key = ""

    def _handle_alias(self, event: Any) -> None:
        mark = _get_event_position(event)
        self.aliases += 1
        if self.aliases > self.numbers.ensemble_max_aliases:
            self._stop(mark, f"more than {self.numbers.ensemble_max_aliases} aliases", "use fewer aliases")
        name: str = event.anchor
        if name not in self.anchors:
            self._stop(
                mark, f"the alias *{name[:60]} has no anchor &{name[:60]} before it", "define it first"
            )
        node = self.anchors[name]
        if node is None:
            self._stop(mark, f"the alias *{name[:60]} contains itself", "an anchor cannot hold itself")
            return
        self._spend(node.units, mark)
        self._track_depth(len(self.stack) + node.depth, mark)
        if self._wants_key():
            if isinstance(node, Scalar):
                self._handle_key(node.text, mark, plain=False)
                return
            self._stop(mark, f"a key must be text, not {describe_node_type(node)}", "write `key: value`")
        self._add(node, None)

    def _wants_key(self) -> bool:
        if not self.stack:
            return False
        frame = self.stack[-1]
        return frame.key is None and frame.node.__class__ is Mapping

    def _handle_key(self, text: str, mark: SourcePosition, plain: bool) -> None:
        frame = self.stack[-1]
        frame.key, frame.key_mark = text, mark
        earlier_mark = frame.node.marks.get(text) if isinstance(frame.node, Mapping) else None
        if earlier_mark is not None and not (plain and text == "<<"):
            self.report.error(
                self._format_current_path(),
                mark,
                f"the key {text[:60]} is there twice",
                f"remove one of them; the first is on line {earlier_mark.line}",
            )

    def _add(self, node: Tree, anchor: str | None) -> None:
        if anchor is not None:
            self.anchors[anchor] = node
            self._record_anchor_key()
        if not self.stack:
            self.roots.append(node)
            return
        frame = self.stack[-1]
        if isinstance(frame.node, Sequence):
            frame.node.items.append(node)
            return
        key = frame.key or ""
        if key == "<<":
            frame.merges += self._list_merge_sources(node)
        else:
            frame.node.items[key] = node
            frame.node.marks[key] = frame.key_mark
        frame.key = None

    def _record_anchor_key(self) -> None:
        if self.stack and isinstance(root := self.stack[0].node, Mapping) and (key := self.stack[0].key):
            root.anchor_keys = root.anchor_keys or set()
            root.anchor_keys.add(key)

    def _list_merge_sources(self, node: Tree) -> list[Tree]:
        nodes: list[Tree] = node.items if isinstance(node, Sequence) else [node]
        if all(isinstance(item, Mapping) for item in nodes):
            return nodes
        self.report.error(
            self._format_current_path(), node.mark, "<< merges maps only", "write `<<: *name` of a map"
        )
        return []


def _merge(node: Mapping, bases: list[Tree]) -> None:
    """Add the keys of `bases` that the map lacks. If several bases have a key, the first one counts."""
    for base in bases:
        if isinstance(base, Mapping):
            for key, value in base.items.items():
                if key not in node.items:
                    node.items[key] = value
                    node.marks[key] = base.locate_key(key)


def _get_event_position(event: Any) -> SourcePosition:
    start = event.start_mark
    # Every value has a mark, and a named tuple's own constructor takes twice as long.
    return tuple.__new__(SourcePosition, (start.line + 1, start.column + 1, ""))


def load_yaml_tree(
    source: str | bytes, report: ProblemReport, *, numbers: Numbers = NUMBERS, literal: bool = False
) -> Tree | None:
    """Return the tree of `source`, or None; `report` gets everything that is wrong with it.

    With `literal`, placeholders in values are ordinary text, because other formats have their own.
    """
    return next(iter(_load_roots(source, report, numbers, literal=literal, several=False)), None)


def load_yaml_documents(
    source: str | bytes, report: ProblemReport, *, numbers: Numbers = NUMBERS
) -> list[Tree]:
    """Return the trees of the documents of a compose file that are not empty. Placeholders are ordinary text."""
    roots = _load_roots(source, report, numbers, literal=True, several=True)
    return [root for root in roots if not isinstance(root, Scalar) or root.text]


def _load_roots(
    source: str | bytes, report: ProblemReport, numbers: Numbers, *, literal: bool, several: bool
) -> list[Tree]:
    text = decode_source(source, report, max_bytes=numbers.ensemble_max_bytes)
    if text is None:
        return []
    text = normalize_json_escapes(text)
    loader = _Loader(text, report, numbers, literal, several)
    try:
        return loader.run()
    except _LoadAbortedError:
        return []
    except yaml.YAMLError as error:
        marks = list_unfilled_marks(text)
        for mark, message, hint in marks:
            report.error("", mark, message, hint)
        if not marks:
            _report_syntax_error(error, text, report)
        return []


def normalize_json_escapes(text: str) -> str:
    """Return a text in the form that YAML's scanner reads. Only JSON may need a change."""
    return _SURROGATES.sub(_join_surrogate_pair, text) if text.lstrip().startswith("{") else text


def _join_surrogate_pair(match: re.Match[str]) -> str:
    """Return one escape for two: JSON writes characters above U+FFFF as pairs, which YAML's scanner does not join."""
    high, low = int(match[2], 16), int(match[3], 16)
    return f"{match[1]}\\U{0x10000 + ((high - 0xD800) << 10) + (low - 0xDC00):08x}"


def _report_syntax_error(error: yaml.YAMLError, text: str, report: ProblemReport) -> None:
    place = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
    mark = SourcePosition(place.line + 1, place.column + 1) if place else SourcePosition(1, 1)
    if problem := find_syntax_problem(text, mark.line):
        report.error("", *problem)
        return
    message = " ".join(
        str(part) for part in (getattr(error, "context", ""), getattr(error, "problem", "")) if part
    )
    hint = "check the indentation, quotes and brackets of this and the line before"
    if "tab" in message or "cannot start any token" in message:
        hint = "indent with blanks, not tabs, and quote text that begins with @, ` or %"
    report.error("", mark, f"not YAML: {message or 'the parser gives up'}", hint)


def _describe_space(letter: str) -> str:
    return _NAMES.get(letter, f"space that is no plain one (U+{ord(letter):04X})")


def find_key_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a key with an odd space."""
    if text.isascii() or (match := _SPACE.search(text)) is None:
        return None
    shown = _SPACE.sub("", text)[:60]
    return f"beside the key {shown!r} is a {_describe_space(match[0])}", "replace it with a plain space"


def find_value_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a value without quotes that was meant as a key or an item."""
    if text.isascii() or (match := _JOINED.match(text)) is None:
        return None
    return f"behind {match[0][:-1]!r} is a {_describe_space(match[0][-1])}", "replace it with a plain space"


def find_text_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a value with typographic quotes around it or an odd space in it."""
    if text.isascii():
        return None
    if _QUOTED.fullmatch(text):
        return f"the typographic quotes of {text[:60]} belong to the text", 'write " in their place'
    if match := _JOINER.search(text):
        message = f"the text {text[:60]!r} has a {_describe_space(match[0])}, which separates no words"
        return message, "replace it with a plain space, or put the text in quotes"
    return None


def find_syntax_problem(text: str, line: int) -> tuple[SourcePosition, str, str] | None:
    """Return what is wrong with a text that is no YAML, if copying it can be the cause. `line` is the parser's."""
    rows = text.splitlines()
    for number, row in enumerate(rows, 1):
        if _FENCE.match(row):
            return (
                SourcePosition(number, 1),
                "this line is a Markdown fence and no YAML",
                "remove it, and the one at the end",
            )
        if match := _INDENT.match(row):
            return (
                SourcePosition(number, match.end()),
                f"the line begins with a {_describe_space(match[1])}",
                "indent with plain spaces",
            )
    for number in (line, line - 1):
        row = rows[number - 1] if 0 < number <= len(rows) else ""
        if "\t" in row[: len(row) - len(row.lstrip())]:
            return (
                SourcePosition(number, row.index("\t") + 1),
                "not YAML: the line is indented with a tab",
                "indent with blanks",
            )
    return None
