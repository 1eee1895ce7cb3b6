"""Bring the members that compose takes in several forms into the form that the readers expect."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal

from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.spec.translate.notes import Notes
from deployments.spec.translate.project.merge import HOSTS, KEYS, as_hosts, unique
from deployments.spec.translate.project.shape import PAIRS, SERVICE, below

# A volume keeps the old form: its reader must know that the data may be under a former name.
_EXTERNAL = frozenset({"networks.*", "configs.*", "secrets.*"})


def as_written(node: Mapping, notes: Notes, path: str = "", general: str = "") -> Mapping:
    """Settle the values of variables and labels that YAML reads as no text. Variables are not replaced yet.

    Compose prints such a value anew. `True` becomes `true` here too. A number stays as it is written, because `022`
    hardly means 18, and the difference is listed.
    """
    items = dict(node.items)
    for key, item in node.items.items():
        if isinstance(item, Mapping):
            items[key] = as_written(item, notes, join(path, key), below(general, key))
        elif general in PAIRS and isinstance(item, Scalar):
            if isinstance(item.value, bool):
                items[key] = Scalar(item.text.lower(), item.value, item.mark)
            elif isinstance(item.value, int | Decimal) and (theirs := _printed(item.text)) != item.text:
                said = f"{item.text} stays as it is written; compose makes {theirs} of it"
                notes.lost(join(path, key), item.mark, said, "put it in quotes")
    return replace(node, items=items)


def _printed(text: str) -> str:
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


def in_one_form(node: Mapping, general: str = "") -> Mapping:
    """Return the merged project with the old form of `external` renewed, hosts as lists, and no row twice."""
    items = {key: _member(item, below(general, key)) for key, item in node.items.items()}
    marks = node.marks
    if general in _EXTERNAL and isinstance(old := items.get("external"), Mapping):
        items |= {"external": Scalar("true", True, old.mark)} | old.items
        marks = marks | old.marks
    return Mapping(items, node.mark, marks)


def _member(node: Tree, general: str) -> Tree:
    if isinstance(node, Mapping):
        return as_hosts(node) if general in HOSTS else in_one_form(node, general)
    # The reader of volumes says which of two mounts at one path counts.
    if isinstance(node, Sequence) and general in KEYS and general != f"{SERVICE}.volumes":
        return Sequence(unique(node.items, general), node.mark)
    return node
