"""Names of rows and people for the audit log. An entry stores them, because the rows may be deleted later.

Each name is read once, together with many others. A row without a name appears by its key.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from django.apps import apps
from django.core.exceptions import ObjectDoesNotExist
from django.db import models

State = Mapping[str, Any]
Row = tuple[type[models.Model], object]
DID = "did:"
NAME_MAX = 200


@dataclass(slots=True)
class Names:
    """Names by model and primary key; people also by DID."""

    rows: dict[Row, str] = field(default_factory=dict)
    people: dict[str, str] = field(default_factory=dict)

    def keep(self, row: models.Model) -> None:
        """Keep the name of a row while the row exists."""
        try:
            self.rows[type(row), row.pk] = str(row)[:NAME_MAX]
        except ObjectDoesNotExist:
            return  # the name contains another row, which is already deleted

    def learn(self, wanted: Iterable[Row]) -> None:
        """Read the names of these rows with one query for each model.

        Models that refer to others come first: their query reads the names of the rows that they refer to as well.
        """
        unknown: dict[type[models.Model], set[object]] = {}
        for model, key in wanted:
            if (model, key) not in self.rows and key is not None:
                unknown.setdefault(model, set()).add(key)
        for model in sorted(unknown, key=lambda model: (-len(references(model)), model._meta.label)):
            keys = {key for key in unknown[model] if (model, key) not in self.rows}
            if not keys:
                continue
            for row in _named(model, keys):
                self.keep(row)
                for name in _around(model):
                    # Read no name that is not wanted: that could need further queries.
                    other = getattr(row, name)
                    if other is not None and other.pk in unknown.get(type(other), ()):
                        self.keep(other)

    def learn_people(self, states: Iterable[State]) -> None:
        """Read the names of the people and sites whose DIDs are in these states."""
        dids = {value for state in states for value in state.values() if _is_did(value)} - self.people.keys()
        if dids:
            found = apps.get_model("capabilities", "Identity")._base_manager.filter(did__in=dids)
            self.people |= dict(found.exclude(name="").values_list("did", "name"))

    def names_in(self, model: type[models.Model], state: State | None) -> dict[str, str]:
        """Return the names of the people, teams and other rows that a state refers to, by field."""
        found = {}
        for name, value in (state or {}).items():
            reference = references(model).get(name)
            known = self.rows.get((reference, value)) if reference else None
            if known is None and _is_did(value):
                known = self.people.get(value)
            if known and known != value:
                found[name.removesuffix("_id")] = known
        return found


def _around(model: type[models.Model]) -> list[str]:
    return [one.name for one in model._meta.concrete_fields if one.is_relation]


def _named(model: type[models.Model], keys: set[object]) -> models.QuerySet[Any]:
    """Return rows with those that they refer to, and without their long columns."""
    around = _around(model)
    rows = model._base_manager.filter(pk__in=keys).select_related(*around)
    return rows.defer(*(name for name in getattr(model, "not_recorded", ()) if name not in around))


def references(model: type[models.Model]) -> dict[str, type[models.Model]]:
    """Return the model to which each foreign key of `model` refers, by column."""
    return {
        one.attname: one.related_model
        for one in model._meta.concrete_fields
        if one.is_relation and isinstance(one.related_model, type)
    }


def referred(model: type[models.Model], state: State | None) -> set[Row]:
    """Return the rows that a state refers to."""
    kinds = references(model)
    return {
        (kinds[name], value) for name, value in (state or {}).items() if name in kinds and value is not None
    }


def _is_did(value: object) -> bool:
    return isinstance(value, str) and value.startswith(DID)
