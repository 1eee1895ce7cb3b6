"""The recorder of row changes for the audit log: the fields that differ, before and after.

The dispatcher opens a recorder around every behavior that changes something. Models declare once that they are
`recorded`; then the recorder notes every `save`, `create`, `bulk_create`, `update` and `delete` of their rows, and
services need no code for it. Without an open recorder, nothing is noted and no extra query runs.

Changes that a worker makes later are not recorded here. They appear on the timeline of the deployment or node.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, ClassVar, TypedDict

from django.core.serializers.json import DjangoJSONEncoder
from django.db import models
from django.db.models.signals import class_prepared, post_save, pre_delete, pre_save
from django.dispatch import receiver

from capabilities.audit.names import AuditNameCache, list_referenced_rows
from capabilities.audit.rules import SECRET, redact_secrets
from capabilities.config.numbers import NUMBERS

State = dict[str, Any]
Sides = dict[str, State | None]
SIDES = ("before", "after")

_active_recorder: ContextVar[ChangeRecorder | None] = ContextVar("recorder", default=None)
# The noted fields of each recorded model.
_fields: dict[type[models.Model], tuple[str, ...]] = {}


class ChangedRow(TypedDict, total=False):
    """A row that an invocation has changed. A last entry with only `left_out` counts those that did not fit."""

    object: str
    key: str
    kind: str
    called: str
    named: dict[str, dict[str, str]]
    before: dict[str, object] | None
    after: dict[str, object] | None
    left_out: int


@dataclass(slots=True)
class RowChange:
    """The change of a row. `before` is None for a new row, `after` is None for a deleted one."""

    before: State | None
    after: State | None
    row: object = None  # its primary key


@dataclass(slots=True)
class ChangeRecorder:
    """The changed rows by model and key, in the order of their first change."""

    changes: dict[tuple[type[models.Model], str], RowChange] = field(default_factory=dict)
    names: AuditNameCache = field(default_factory=AuditNameCache)

    def record_change(
        self, model: type[models.Model], key: object, before: State | None, after: State | None, row: object
    ) -> None:
        """Note the change of a row; `row` is its primary key.

        Several changes of a row become one, from the first `before` to the last `after`.
        """
        earlier_change = self.changes.get((model, str(key)))
        if earlier_change is None:
            self.changes[model, str(key)] = RowChange(before, after, row)
        else:
            earlier_change.after = after

    def document(self) -> list[dict[str, Any]]:
        """Return the changed fields of each changed row as JSON. The last item counts the rows that do not fit."""
        entries, size = list[dict[str, Any]](), 0
        rows = [
            (model, key, change.row, sides)
            for (model, key), change in self.changes.items()
            if (sides := _diff_change(change)) is not None
        ]
        self._load_names(
            [(model, row, sides) for model, _, row, sides in rows[: NUMBERS.audit_changes_max_rows]]
        )
        for position, (model, key, row, sides) in enumerate(rows):
            entry: dict[str, Any] = {"object": model._meta.model_name, "key": key}
            entry |= self._describe_row(model, key, row, sides) | {
                side: _serialize_state(model, sides[side]) for side in SIDES
            }
            size += len(json.dumps(entry))
            if size > NUMBERS.audit_changes_max_bytes or len(entries) >= NUMBERS.audit_changes_max_rows:
                entries.append({"left_out": len(rows) - position})
                break
            entries.append(entry)
        return entries

    def _load_names(self, rows: list[tuple[type[models.Model], object, Sides]]) -> None:
        # The names of deleted rows were kept before the deletion.
        wanted = {(model, row) for model, row, sides in rows if sides["after"] is not None}
        states = [(model, sides[side]) for model, _, sides in rows for side in SIDES]
        self.names.load_row_names(
            wanted.union(*(list_referenced_rows(model, state) for model, state in states))
        )
        self.names.load_identity_names(state for _, state in states if state)

    def _describe_row(self, model: type[models.Model], key: str, row: object, sides: Sides) -> dict[str, Any]:
        """Return the name of a row's model, the row's own name, and the names of the rows that it refers to."""
        description: dict[str, object] = {"kind": str(model._meta.verbose_name)}
        row_name = self.names.rows.get((model, row), "")
        if row_name not in ("", key):
            description["called"] = row_name
        reference_names = {side: self.names.resolve_reference_names(model, sides[side]) for side in SIDES}
        if any(reference_names.values()):
            description["named"] = reference_names
        return description


@contextmanager
def record_changes(enabled: bool = True) -> Iterator[ChangeRecorder]:
    """Record the changes inside the block, apart from those of an outer recorder. With `enabled` False, record none."""
    recorder = ChangeRecorder()
    reset_token = _active_recorder.set(recorder if enabled else None)
    try:
        yield recorder
    finally:
        _active_recorder.reset(reset_token)


def start_change_recording() -> None:
    """Record all changes of this process from now on. The command line uses this, because it runs one command."""
    _active_recorder.set(ChangeRecorder())


def pop_recorded_changes() -> list[dict[str, Any]]:
    """Return the changes since `begin` or the last call of `taken`, and open a new recorder."""
    recorder = _active_recorder.get()
    if recorder is None:
        return []
    start_change_recording()
    return recorder.document()


def register_recorded_model[Model: models.Model](model: type[Model]) -> type[Model]:
    """Declare that changes of a model's rows are recorded, except bytes, secrets and the fields in `not_recorded`.

    An entry names a row by its primary key, or by the field that the model's `recorded_key` names.

    For a model with a manager of its own, this records only rows that are saved or deleted one by one. Models that
    inherit from `Recorded` also record changes of many rows at once.
    """
    excluded = getattr(model, "not_recorded", ())
    _fields[model] = tuple(
        model_field.attname
        for model_field in model._meta.concrete_fields
        if model_field.name not in excluded
        and not model_field.primary_key
        and not isinstance(model_field, models.BinaryField)
        and not SECRET.search(model_field.name)
    )
    uid = f"recorder-{model._meta.label}"
    pre_save.connect(_before_save, sender=model, dispatch_uid=f"{uid}-before")
    post_save.connect(_after_save, sender=model, dispatch_uid=f"{uid}-after")
    pre_delete.connect(_before_delete, sender=model, dispatch_uid=f"{uid}-delete")
    return model


def list_recorded_models() -> set[type[models.Model]]:
    """Return the models whose changes are recorded."""
    return set(_fields)


class RecordedRows[Model: models.Model](models.QuerySet[Model]):
    """A query set that records changes of many rows at once."""

    def update(self, **values: Any) -> int:
        """Update the rows, and record up to `audit_changes_max_rows` of them."""
        recorder = _active_recorder.get()
        if recorder is None or self.model not in _fields:
            return super().update(**values)
        names = _fields[self.model]
        rows = self.order_by()[: NUMBERS.audit_changes_max_rows].values_list(
            "pk", _get_key_field_name(self.model), *names
        )
        before = {pk: (key, dict(zip(names, state, strict=True))) for pk, key, *state in rows}
        count = super().update(**values)
        if count:
            rows = self.model._base_manager.filter(pk__in=before).values_list("pk", *names)
            for pk, *state in rows:
                key, old_state = before[pk]
                recorder.record_change(self.model, key, old_state, dict(zip(names, state, strict=True)), pk)
        return count

    def bulk_create(self, objs: Iterable[Model], *arguments: Any, **options: Any) -> list[Model]:
        """Create the rows, and record each of them."""
        created: list[Model] = super().bulk_create(objs, *arguments, **options)
        recorder = _active_recorder.get()
        if recorder is not None and self.model in _fields:
            for row in created:
                recorder.record_change(self.model, _get_row_key(row), None, _capture_state(row), row.pk)
        return created


class Recorded(models.Model):
    """A model whose changes are all recorded."""

    # Fields that are not recorded, because they are long, or change without a person's decision.
    not_recorded: ClassVar[tuple[str, ...]] = ()
    # The released name that audit entries use for an attribute that was renamed since.
    recorded_as: ClassVar[dict[str, str]] = {}

    objects = RecordedRows.as_manager()

    class Meta:
        abstract = True


@receiver(class_prepared)
def _register_subclass(sender: type[models.Model], **_: Any) -> None:
    if issubclass(sender, Recorded) and not sender._meta.abstract:
        register_recorded_model(sender)


def _get_key_field_name(model: type[models.Model]) -> str:
    return str(getattr(model, "recorded_key", "pk"))


def _get_row_key(row: models.Model) -> object:
    return getattr(row, _get_key_field_name(type(row)))


def _capture_state(row: models.Model) -> State:
    return {name: getattr(row, name) for name in _fields[type(row)]}


def _load_stored_state(row: models.Model) -> State | None:
    rows = type(row)._base_manager.filter(pk=row.pk)
    return rows.values(*_fields[type(row)]).first()


def _before_save(sender: type[models.Model], instance: models.Model, raw: bool = False, **_: Any) -> None:
    if _active_recorder.get() is not None and not raw:
        instance.__dict__["_stored"] = None if instance._state.adding else _load_stored_state(instance)


def _after_save(
    sender: type[models.Model], instance: models.Model, created: bool, raw: bool = False, **_: Any
) -> None:
    recorder = _active_recorder.get()
    before = instance.__dict__.pop("_stored", None)
    if recorder is not None and not raw:
        # Read the row again unless it is new: a partial save does not write all fields of the instance.
        after = _capture_state(instance) if created else _load_stored_state(instance)
        recorder.record_change(
            sender, _get_row_key(instance), None if created else before, after, instance.pk
        )


def _before_delete(sender: type[models.Model], instance: models.Model, **_: Any) -> None:
    recorder = _active_recorder.get()
    if recorder is not None:
        stored = _load_stored_state(instance)
        recorder.names.cache_name(instance)
        recorder.names.load_row_names(list_referenced_rows(sender, stored))
        recorder.record_change(sender, _get_row_key(instance), stored, None, instance.pk)


def _diff_change(change: RowChange) -> Sides | None:
    """Return the fields that differ; None if none does, or if the row was created and deleted again."""
    before, after = change.before, change.after
    if before is None and after is None:
        return None
    if before is None or after is None:
        whole = {
            name: value for name, value in (after or before or {}).items() if value not in (None, "", [], {})
        }
        return {"before": None if before is None else whole, "after": None if after is None else whole}
    names = [name for name, value in after.items() if value != before.get(name)]
    if not names:
        return None
    return {
        "before": {name: before.get(name) for name in names},
        "after": {name: after[name] for name in names},
    }


def _serialize_state(model: type[models.Model], state: State | None) -> dict[str, Any] | None:
    if state is None:
        return None
    released_names = getattr(model, "recorded_as", {})
    state = {released_names.get(name, name): value for name, value in state.items()}
    document: dict[str, Any] = json.loads(json.dumps(redact_secrets(state), cls=DjangoJSONEncoder))
    return document
