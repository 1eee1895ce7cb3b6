"""Names of rows and people for the audit log. An entry stores them, because the rows may be deleted later.

Each name is read once, together with many others. A row without a name appears by its key.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from django.apps import apps
from django.core.exceptions import ObjectDoesNotExist
from django.db import models

State = Mapping[str, Any]
RowKey = tuple[type[models.Model], object]
DID_PREFIX = "did:"
NAME_MAX = 200


@dataclass(slots=True)
class AuditNameCache:
    """Names by model and primary key; people also by DID."""

    rows: dict[RowKey, str] = field(default_factory=dict)
    people: dict[str, str] = field(default_factory=dict)

    def cache_name(self, row: models.Model) -> None:
        """Keep the name of a row while the row exists."""
        try:
            self.rows[type(row), row.pk] = str(row)[:NAME_MAX]
        except ObjectDoesNotExist:
            return  # the name contains another row, which is already deleted

    def load_row_names(self, row_keys: Iterable[RowKey]) -> None:
        """Read the names of these rows with one query for each model.

        Models that refer to others come first: their query reads the names of the rows that they refer to as well.
        """
        unknown: dict[type[models.Model], set[object]] = {}
        for model, key in row_keys:
            if (model, key) not in self.rows and key is not None:
                unknown.setdefault(model, set()).add(key)
        for model in sorted(unknown, key=lambda model: (-len(map_foreign_keys(model)), model._meta.label)):
            keys = {key for key in unknown[model] if (model, key) not in self.rows}
            if not keys:
                continue
            for row in _select_rows_for_names(model, keys):
                self.cache_name(row)
                for name in _list_relation_names(model):
                    # Read no name that is not wanted: that could need further queries.
                    other = getattr(row, name)
                    if other is not None and other.pk in unknown.get(type(other), ()):
                        self.cache_name(other)

    def load_identity_names(self, states: Iterable[State]) -> None:
        """Read the names of the people and sites whose DIDs are in these states."""
        dids = {value for state in states for value in state.values() if _is_did(value)} - self.people.keys()
        if dids:
            identities = apps.get_model("capabilities", "Identity")._base_manager.filter(did__in=dids)
            self.people |= dict(identities.exclude(name="").values_list("did", "name"))

    def resolve_reference_names(self, model: type[models.Model], state: State | None) -> dict[str, str]:
        """Return the names of the people, teams and other rows that a state refers to, by field."""
        names_by_field = {}
        for name, value in (state or {}).items():
            reference = map_foreign_keys(model).get(name)
            display_name = self.rows.get((reference, value)) if reference else None
            if display_name is None and _is_did(value):
                display_name = self.people.get(value)
            if display_name and display_name != value:
                names_by_field[name.removesuffix("_id")] = display_name
        return names_by_field


def _list_relation_names(model: type[models.Model]) -> list[str]:
    return [model_field.name for model_field in model._meta.concrete_fields if model_field.is_relation]


def _select_rows_for_names(model: type[models.Model], keys: set[object]) -> models.QuerySet[Any]:
    """Return rows with those that they refer to, and without their long columns."""
    relations = _list_relation_names(model)
    rows = model._base_manager.filter(pk__in=keys)
    if relations:
        rows = rows.select_related(*relations)
    return rows.defer(*(name for name in getattr(model, "not_recorded", ()) if name not in relations))


def map_foreign_keys(model: type[models.Model]) -> dict[str, type[models.Model]]:
    """Return the model to which each foreign key of `model` refers, by column."""
    return {
        model_field.attname: model_field.related_model
        for model_field in model._meta.concrete_fields
        if model_field.is_relation and isinstance(model_field.related_model, type)
    }


def list_referenced_rows(model: type[models.Model], state: State | None) -> set[RowKey]:
    """Return the rows that a state refers to."""
    kinds = map_foreign_keys(model)
    return {
        (kinds[name], value) for name, value in (state or {}).items() if name in kinds and value is not None
    }


def _is_did(value: object) -> bool:
    return isinstance(value, str) and value.startswith(DID_PREFIX)
