"""Bring the members that compose takes in several forms into the form that the readers expect."""

from dataclasses import replace
from decimal import Decimal

from deployments.compose.notes import TranslationNotes
from deployments.compose.project.merge import HOSTS, KEYS, deduplicate_rows, host_map_to_list
from deployments.compose.project.path_patterns import PAIRS, SERVICE, extend_path_pattern
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree

# A volume keeps the old form: its reader must know that the data may be under a former name.
_EXTERNAL = frozenset({"networks.*", "configs.*", "secrets.*"})


def normalize_pair_values(
    node: Mapping, notes: TranslationNotes, path: str = "", general: str = ""
) -> Mapping:
    """Settle the values of variables and labels that YAML reads as no text. Variables are not replaced yet.

    Compose prints such a value anew. `True` becomes `true` here too. A number stays as it is written, because `022`
    hardly means 18, and the difference is listed.
    """
    items = dict(node.items)
    for key, item in node.items.items():
        if isinstance(item, Mapping):
            items[key] = normalize_pair_values(
                item, notes, join_field_path(path, key), extend_path_pattern(general, key)
            )
        elif general in PAIRS and isinstance(item, Scalar):
            if isinstance(item.value, bool):
                items[key] = Scalar(item.text.lower(), item.value, item.mark)
            elif (
                isinstance(item.value, int | Decimal)
                and (go_text := _format_as_go_number(item.text)) != item.text
            ):
                message = f"{item.text} stays as it is written; compose makes {go_text} of it"
                notes.record_difference(join_field_path(path, key), item.mark, message, "put it in quotes")
    return replace(node, items=items)


def _format_as_go_number(text: str) -> str:
    """Return a number of YAML as Go reads and prints it: a leading 0 means octal, a fraction has the fewest digits."""
    for base in (8, 0) if text.lstrip("+-").startswith("0") else (0,):
        try:
            if -(1 << 63) <= (whole := int(text, base)) < 1 << 64:
                return str(whole)
        except ValueError:
            continue
    try:
        number = Decimal(repr(float(text))).normalize()
    except ValueError:
        return text
    if not number.is_finite():
        return text
    if -4 <= number.adjusted() < 6:
        return f"{number:f}"
    return f"{number.scaleb(-number.adjusted()):f}e{number.adjusted():+03d}"


def normalize_project(node: Mapping, general: str = "") -> Mapping:
    """Return the merged project with the old form of `external` renewed, hosts as lists, and no row twice."""
    items = {
        key: _normalize_field(item, extend_path_pattern(general, key)) for key, item in node.items.items()
    }
    marks = node.marks
    if general in _EXTERNAL and isinstance(old := items.get("external"), Mapping):
        items |= {"external": Scalar("true", True, old.mark)} | old.items
        marks = marks | old.marks
    return Mapping(items, node.mark, marks)


def _normalize_field(node: Tree, general: str) -> Tree:
    if isinstance(node, Mapping):
        return host_map_to_list(node) if general in HOSTS else normalize_project(node, general)
    # The reader of volumes says which of two mounts at one path counts.
    if isinstance(node, Sequence) and general in KEYS and general != f"{SERVICE}.volumes":
        return Sequence(deduplicate_rows(node.items, general), node.mark)
    return node
