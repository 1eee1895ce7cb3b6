"""Replace `$NAME` and `${NAME:-default}` in compose files as compose does. `${secret:NAME}` stays for the site."""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Iterator
from collections.abc import Mapping as Variables
from dataclasses import dataclass

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.placeholders import HELD
from deployments.spec.ensemble.text.scalars import NotFinite, resolve
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree, units_of
from deployments.spec.translate.notes import Notes

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR = re.compile(r":?[-?+]")
_USE = re.compile(rf"\$(?:\$|(?P<bare>{_NAME.pattern})|\{{)")
_EXPRESSION = re.compile(rf"({_NAME.pattern})(?:({_OPERATOR.pattern})(.*))?", re.DOTALL)


class Unclear(ValueError):
    """An expression is invalid, or the file requires a variable that has no value."""


@dataclass(frozen=True, slots=True)
class Use:
    """A variable in a text: `${NAME:-80}` has the operator `:-` and the argument `80`."""

    name: str
    operator: str = ""
    argument: str = ""


def uses_in(text: str, depth: int = 0) -> Iterator[Use]:
    """Yield the variables that `interpolate` may look up for a text, and pass over what it would refuse."""
    position = 0
    while depth <= limits.DEFAULTS_DEPTH.most and (start := _USE.search(text, position)):
        position = start.end()
        if start["bare"]:
            yield Use(start["bare"])
        elif start[0] == "${":
            try:
                position = _closing(text, position)
            except Unclear:
                return
            if expression := _EXPRESSION.fullmatch(text, start.end(), position):
                yield (use := Use(*expression.groups("")))
                yield from uses_in(use.argument, depth + 1)


def layered(*layers: Variables[str, str]) -> Variables[str, str]:
    """Return the variables of all layers without copying them. The first layer that has a name counts."""
    return ChainMap(*layers)  # type: ignore[arg-type]  # nobody writes to it


def interpolate(text: str, variables: Variables[str, str], missing: set[str], depth: int = 0) -> str:
    """Return `text` with its variables replaced. Unset ones become empty and are added to `missing`. Raise Unclear."""
    if depth > limits.DEFAULTS_DEPTH.most:
        raise Unclear(limits.DEFAULTS_DEPTH.exceeded)
    pieces: list[str] = []
    position = inserted = 0
    while (start := text.find("$", position)) >= 0:
        pieces.append(text[position:start])
        if text.startswith("$$", start):
            pieces.append("$")
            position = start + 2
        elif text.startswith("${", start):
            end = _closing(text, start + 2)
            pieces.append(_value(text[start + 2 : end], variables, missing, depth))
            position = end + 1
        elif found := _NAME.match(text, start + 1):
            pieces.append(_plain(found[0], variables, missing))
            position = found.end()
        else:
            # A dollar sign before anything else stands for itself, as at the end of a pattern.
            pieces.append("$")
            position = start + 1
        inserted += len(pieces[-1])
        if inserted > limits.INSERTED.most:
            raise Unclear(limits.INSERTED.exceeded)
    return "".join([*pieces, text[position:]])


def _closing(text: str, position: int) -> int:
    deep = 1
    while position < len(text):
        if text[position] == "{":
            deep += 1
        elif text[position] == "}":
            deep -= 1
            if not deep:
                return position
        position += 1
    raise Unclear(f"${{ without its }} in {text[:60]!r}")


def _value(body: str, variables: Variables[str, str], missing: set[str], depth: int) -> str:
    if body.startswith("secret:") and "}" not in body and "\n" not in body:
        return f"{HELD[0]}{body}{HELD[1]}"
    found = _NAME.match(body)
    if found is None:
        raise Unclear(f"${{{body[:60]}}} names no variable")
    name, rest = found[0], body[found.end() :]
    if not rest:
        return _plain(name, variables, missing)
    operator = _OPERATOR.match(rest)
    if operator is None:
        raise Unclear(f"${{{body[:60]}}} is no expression of compose")
    value = variables.get(name)
    there = bool(value) if operator[0].startswith(":") else value is not None
    argument = rest[operator.end() :]
    if operator[0].endswith("+"):
        return interpolate(argument, variables, missing, depth + 1) if there else ""
    if there:
        return value or ""
    if operator[0].endswith("?"):
        raise Unclear(f"the variable {name} is required: {argument or 'it has no value'}")
    return interpolate(argument, variables, missing, depth + 1)


def _plain(name: str, variables: Variables[str, str], missing: set[str]) -> str:
    if name not in variables:
        missing.add(name)
    return variables.get(name, "")


def interpolated(node: Tree, path: str, variables: Variables[str, str], notes: Notes) -> Tree:
    """Return the tree with the variables in all values replaced. Keys stay as they are."""
    if isinstance(node, Mapping):
        items = {
            key: interpolated(item, join(path, key), variables, notes) for key, item in node.items.items()
        }
        return Mapping(items, node.mark, node.marks, node.units, node.depth, node.tag)
    if isinstance(node, Sequence):
        rows = [
            interpolated(item, join(path, index), variables, notes) for index, item in enumerate(node.items)
        ]
        return Sequence(rows, node.mark, node.units, node.depth, node.tag)
    if "$" not in node.text:
        return node
    missing: set[str] = set()
    try:
        text = interpolate(node.text, variables, missing)
    except Unclear as fault:
        notes.refuse(path, node.mark, str(fault), "set it in the environment or in .env beside the file")
        return node
    notes.count(limits.PROJECT_VALUES, max(0, units_of(text) - node.units), path, node.mark)
    for name in sorted(missing):
        notes.lost(path, node.mark, f"the variable {name} is not set; it is empty here", f"set {name}")
    # A bare `${PORT}` may stand for a number.
    try:
        value = resolve(text)
    except NotFinite:
        value = text
    return Scalar(text, value if value is not None else "", node.mark, node.units, tag=node.tag)
