"""Gives members of a YAML or JSON text other values, and keeps the rest of the text with its comments."""

import copy
import json
import re
from collections.abc import Mapping
from typing import Any, Final

import yaml

from deployments.ensemble.problems import ProblemReport
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.tree import tree_to_json

KeyPath = tuple[str, ...]
# Each value costs a reading of the whole text.
IN_PLACE_MAX_CHARACTERS: Final = 1_000_000
_UNSEEN: Final = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
# The remark of a translated compose file about a value that nobody has chosen.
_ASSUMED: Final = re.compile(r" +# assumed$", re.MULTILINE)


def parse_literal_yaml(text: str) -> Any:
    """Return the values of a text with its placeholders as they are written; None if it cannot be read."""
    report = ProblemReport()
    tree = load_yaml_tree(text, report, literal=True)
    return None if tree is None or report.errors else tree_to_json(tree)


def unwrap_ensemble_data(data: Any) -> tuple[KeyPath, dict[str, Any]]:
    """Return the members of an ensemble with their path: a document may wrap them."""
    wrapper = next((key for key in ("V1", "ensembleV1") if key in data), None)
    return ((wrapper,), data[wrapper]) if wrapper else ((), data)


def set_yaml_values(text: str, values: Mapping[KeyPath, Any]) -> str:
    """Return a readable text of a map with these values, which are set in their order.

    Where an alias or a merge would carry a value to other places, the text is written anew, without its comments.
    """
    if not values:
        return text
    text = text.replace("\r\n", "\n")
    data = parse_literal_yaml(text)
    for path, value in values.items():
        inner = data
        for key in path[:-1]:
            inner[key] = inner[key] if isinstance(inner.get(key), dict) else {}
            inner = inner[key]
        inner[path[-1]] = copy.deepcopy(value)
    edited = text
    try:
        for path, value in values.items() if len(values) * len(text) <= IN_PLACE_MAX_CHARACTERS else ():
            edited = _set_value(edited, path, value)
    except yaml.YAMLError:
        edited = text
    if parse_literal_yaml(edited) == data:
        return edited
    dumped = yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=1_000)
    is_yaml = not text.lstrip().startswith("{") and parse_literal_yaml(dumped) == data
    return dumped if is_yaml else dump_yaml_safe_json(data, indent=2) + "\n"


def dump_yaml_safe_json(value: Any, *, indent: int | None = None) -> str:
    """Return JSON that YAML reads as the same: characters that it takes for a line end or refuses are escaped."""
    text = json.dumps(value, ensure_ascii=False, indent=indent)
    return _UNSEEN.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def _set_value(text: str, path: KeyPath, value: Any) -> str:
    node = yaml.compose(text, Loader=yaml.SafeLoader)
    for depth, name in enumerate(path):
        if not (isinstance(node, yaml.MappingNode) and node.value):
            return text
        pair = next((pair for pair in node.value if pair[0].value == name), None)
        if (
            pair is not None
            and depth + 1 < len(path)
            and isinstance(pair[1], yaml.MappingNode)
            and pair[1].value
        ):
            node = pair[1]
            continue
        for key in reversed(path[depth + 1 :]):
            value = {key: value}
        if pair is not None:
            return _replace_value(text, pair[0], pair[1], value)
        first = node.value[0][0].start_mark
        field_text = (
            f"{dump_yaml_safe_json(name)}: {dump_yaml_safe_json(value)}, "
            if node.flow_style
            else f"{name}: {dump_yaml_safe_json(value)}\n{' ' * first.column}"
        )
        return text[: first.index] + field_text + text[first.index :]
    return text


def _replace_value(text: str, key: yaml.Node, node: yaml.Node, value: Any) -> str:
    end = _locate_node_end(node)
    if isinstance(node, yaml.SequenceNode) and not node.flow_style and isinstance(value, list) and value:
        # An item that stays keeps its spelling, so that it is no difference.
        scalars = (
            child
            for child in node.value
            if isinstance(child, yaml.ScalarNode) and child.style not in ("|", ">")
        )
        spelt = {scalar.value: text[scalar.start_mark.index : scalar.end_mark.index] for scalar in scalars}
        items = (f"- {spelt.get(str(element)) or dump_yaml_safe_json(element)}" for element in value)
        return text[: node.start_mark.index] + f"\n{' ' * node.start_mark.column}".join(items) + text[end:]
    remark = _ASSUMED.match(text, end)
    return (
        f"{text[: key.end_mark.index]}: {dump_yaml_safe_json(value)}{text[remark.end() if remark else end :]}"
    )


def _locate_node_end(node: yaml.Node) -> int:
    """Return where the last value of a node ends. The end of a block lies behind the comments that follow it."""
    while isinstance(node, yaml.CollectionNode) and not node.flow_style:
        node = node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1]
    return int(node.end_mark.index)
