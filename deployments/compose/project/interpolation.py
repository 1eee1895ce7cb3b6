"""Replace `$NAME` and `${NAME:-default}` in compose files as compose does. `${secret:NAME}` stays for the site."""

import re
from collections import ChainMap
from collections.abc import Iterator
from collections.abc import Mapping as Variables
from dataclasses import dataclass

from deployments.compose.notes import TranslationNotes
from deployments.ensemble import limits
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.placeholders import SECRET_DELIMITERS
from deployments.ensemble.text.scalars import NotFiniteError, resolve_scalar
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree, count_text_units

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR = re.compile(r":?[-?+]")
_USE = re.compile(rf"\$(?:\$|(?P<bare>{_NAME.pattern})|\{{)")
_EXPRESSION = re.compile(rf"({_NAME.pattern})(?:({_OPERATOR.pattern})(.*))?", re.DOTALL)


class InterpolationError(ValueError):
    """An expression is invalid, or the file requires a variable that has no value."""


@dataclass(frozen=True, slots=True)
class VariableUse:
    """A variable in a text: `${NAME:-80}` has the operator `:-` and the argument `80`."""

    name: str
    operator: str = ""
    argument: str = ""


def iter_variable_uses(text: str, depth: int = 0) -> Iterator[VariableUse]:
    """Yield the variables that `interpolate` may look up for a text, and pass over what it would refuse."""
    position = 0
    while depth <= limits.DEFAULTS_DEPTH.most and (start := _USE.search(text, position)):
        position = start.end()
        if start["bare"]:
            yield VariableUse(start["bare"])
        elif start[0] == "${":
            try:
                position = _locate_closing_brace(text, position)
            except InterpolationError:
                return
            if expression := _EXPRESSION.fullmatch(text, start.end(), position):
                yield (use := VariableUse(*expression.groups("")))
                yield from iter_variable_uses(use.argument, depth + 1)


def chain_variables(*layers: Variables[str, str]) -> Variables[str, str]:
    """Return the variables of all layers without copying them. The first layer that has a name counts."""
    return ChainMap(*layers)  # type: ignore[arg-type]  # nobody writes to it


def interpolate(text: str, variables: Variables[str, str], missing: set[str], depth: int = 0) -> str:
    """Return `text` with its variables replaced.

    Unset ones become empty and are added to `missing`. Raise InterpolationError.
    """
    if depth > limits.DEFAULTS_DEPTH.most:
        raise InterpolationError(limits.DEFAULTS_DEPTH.exceeded_message)
    pieces: list[str] = []
    position = inserted = 0
    while (start := text.find("$", position)) >= 0:
        pieces.append(text[position:start])
        if text.startswith("$$", start):
            pieces.append("$")
            position = start + 2
        elif text.startswith("${", start):
            end = _locate_closing_brace(text, start + 2)
            pieces.append(_evaluate_expression(text[start + 2 : end], variables, missing, depth))
            position = end + 1
        elif match := _NAME.match(text, start + 1):
            pieces.append(_look_up_variable(match[0], variables, missing))
            position = match.end()
        else:
            # A dollar sign before anything else stands for itself, as at the end of a pattern.
            pieces.append("$")
            position = start + 1
        inserted += len(pieces[-1])
        if inserted > limits.INSERTED.most:
            raise InterpolationError(limits.INSERTED.exceeded_message)
    return "".join([*pieces, text[position:]])


def _locate_closing_brace(text: str, position: int) -> int:
    deep = 1
    while position < len(text):
        if text[position] == "{":
            deep += 1
        elif text[position] == "}":
            deep -= 1
            if not deep:
                return position
        position += 1
    raise InterpolationError(f"${{ without its }} in {text[:60]!r}")


def _evaluate_expression(body: str, variables: Variables[str, str], missing: set[str], depth: int) -> str:
    if body.startswith("secret:") and "}" not in body and "\n" not in body:
        return f"{SECRET_DELIMITERS[0]}{body}{SECRET_DELIMITERS[1]}"
    match = _NAME.match(body)
    if match is None:
        raise InterpolationError(f"${{{body[:60]}}} names no variable")
    name, rest = match[0], body[match.end() :]
    if not rest:
        return _look_up_variable(name, variables, missing)
    operator = _OPERATOR.match(rest)
    if operator is None:
        raise InterpolationError(f"${{{body[:60]}}} is no expression of compose")
    value = variables.get(name)
    is_set = bool(value) if operator[0].startswith(":") else value is not None
    argument = rest[operator.end() :]
    if operator[0].endswith("+"):
        return interpolate(argument, variables, missing, depth + 1) if is_set else ""
    if is_set:
        return value or ""
    if operator[0].endswith("?"):
        raise InterpolationError(f"the variable {name} is required: {argument or 'it has no value'}")
    return interpolate(argument, variables, missing, depth + 1)


def _look_up_variable(name: str, variables: Variables[str, str], missing: set[str]) -> str:
    if name not in variables:
        missing.add(name)
    return variables.get(name, "")


def interpolate_tree(node: Tree, path: str, variables: Variables[str, str], notes: TranslationNotes) -> Tree:
    """Return the tree with the variables in all values replaced. Keys stay as they are."""
    if isinstance(node, Mapping):
        items = {
            key: interpolate_tree(item, join_field_path(path, key), variables, notes)
            for key, item in node.items.items()
        }
        return Mapping(items, node.mark, node.marks, node.units, node.depth, node.tag)
    if isinstance(node, Sequence):
        rows = [
            interpolate_tree(item, join_field_path(path, index), variables, notes)
            for index, item in enumerate(node.items)
        ]
        return Sequence(rows, node.mark, node.units, node.depth, node.tag)
    if "$" not in node.text:
        return node
    missing: set[str] = set()
    try:
        text = interpolate(node.text, variables, missing)
    except InterpolationError as error:
        notes.record_error(
            path, node.mark, str(error), "set it in the environment or in .env beside the file"
        )
        return node
    notes.charge_limit(limits.PROJECT_VALUES, max(0, count_text_units(text) - node.units), path, node.mark)
    for name in sorted(missing):
        notes.record_difference(
            path, node.mark, f"the variable {name} is not set; it is empty here", f"set {name}"
        )
    # A bare `${PORT}` may stand for a number.
    try:
        value = resolve_scalar(text)
    except NotFiniteError:
        value = text
    return Scalar(text, value if value is not None else "", node.mark, node.units, tag=node.tag)
