"""The recorder of row changes for the audit log: the fields that differ, before and after.

The dispatcher opens a recorder around every behavior that changes something. Models declare once that they are
`recorded`; then the recorder notes every `save`, `create`, `bulk_create`, `update` and `delete` of their rows, and
services need no code for it. Without an open recorder, nothing is noted and no extra query runs.

Changes that a worker makes later are not recorded here. They appear on the timeline of the deployment or node.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, ClassVar, TypedDict, TypeVar

from django.core.serializers.json import DjangoJSONEncoder
from django.db import models
from django.db.models.signals import class_prepared, post_save, pre_delete, pre_save
from django.dispatch import receiver

from capabilities.audit.names import Names, referred
from capabilities.audit.rules import SECRET, clean
from capabilities.rules.numbers import NUMBERS

Model = TypeVar("Model", bound=models.Model)
State = dict[str, Any]
Sides = dict[str, State | None]
SIDES = ("before", "after")

_at_work: ContextVar[Recorder | None] = ContextVar("recorder", default=None)
# The noted fields of each recorded model.
_fields: dict[type[models.Model], tuple[str, ...]] = {}


class ChangedRow(TypedDict, total=False):
    """A row that an invocation has changed. A last entry with only `left_out` counts those that had no room."""

    object: str
    key: str
    kind: str
    called: str
    named: dict[str, dict[str, str]]
    before: dict[str, object] | None
    after: dict[str, object] | None
    left_out: int


@dataclass(slots=True)
class Change:
    """The change of a row. `before` is None for a new row, `after` is None for a deleted one."""

    before: State | None
    after: State | None
    row: object = None  # its primary key


@dataclass(slots=True)
class Recorder:
    """The changed rows by model and key, in the order of their first change."""

    changes: dict[tuple[type[models.Model], str], Change] = field(default_factory=dict)
    names: Names = field(default_factory=Names)

    def note(
        self, model: type[models.Model], key: object, before: State | None, after: State | None, row: object
    ) -> None:
        """Note the change of a row; `row` is its primary key.

        Several changes of a row become one, from the first `before` to the last `after`.
        """
        known = self.changes.get((model, str(key)))
        if known is None:
            self.changes[model, str(key)] = Change(before, after, row)
        else:
            known.after = after

    def document(self) -> list[dict[str, Any]]:
        """Return the changed fields of each changed row as JSON. The last item counts the rows that do not fit."""
        found, size = list[dict[str, Any]](), 0
        rows = [
            (model, key, change.row, sides)
            for (model, key), change in self.changes.items()
            if (sides := _difference(change)) is not None
        ]
        self._learn([(model, row, sides) for model, _, row, sides in rows[: NUMBERS.audit_changes_max_rows]])
        for position, (model, key, row, sides) in enumerate(rows):
            entry = {"object": model._meta.model_name, "key": key}
            entry |= self._called(model, key, row, sides) | {side: _plain(sides[side]) for side in SIDES}
            size += len(json.dumps(entry))
            if size > NUMBERS.audit_changes_max_bytes or len(found) >= NUMBERS.audit_changes_max_rows:
                found.append({"left_out": len(rows) - position})
                break
            found.append(entry)
        return found

    def _learn(self, rows: list[tuple[type[models.Model], object, Sides]]) -> None:
        # The names of deleted rows were kept before the deletion.
        wanted = {(model, row) for model, row, sides in rows if sides["after"] is not None}
        states = [(model, sides[side]) for model, _, sides in rows for side in SIDES]
        self.names.learn(wanted.union(*(referred(model, state) for model, state in states)))
        self.names.learn_people(state for _, state in states if state)

    def _called(self, model: type[models.Model], key: str, row: object, sides: Sides) -> dict[str, Any]:
        """Return the name of a row's model, the row's own name, and the names of the rows that it refers to."""
        words: dict[str, object] = {"kind": str(model._meta.verbose_name)}
        called = self.names.rows.get((model, row), "")
        if called not in ("", key):
            words["called"] = called
        named = {side: self.names.names_in(model, sides[side]) for side in SIDES}
        if any(named.values()):
            words["named"] = named
        return words


@contextmanager
def recording(wanted: bool = True) -> Iterator[Recorder]:
    """Record the changes inside the block, apart from those of an outer recorder. With `wanted` False, record none."""
    recorder = Recorder()
    mark = _at_work.set(recorder if wanted else None)
    try:
        yield recorder
    finally:
        _at_work.reset(mark)


def begin() -> None:
    """Record all changes of this process from now on. The command line uses this, because it runs one command."""
    _at_work.set(Recorder())


def taken() -> list[dict[str, Any]]:
    """Return the changes since `begin` or the last call of `taken`, and open a new recorder."""
    recorder = _at_work.get()
    if recorder is None:
        return []
    begin()
    return recorder.document()


def recorded(model: type[Model]) -> type[Model]:
    """Declare that changes of a model's rows are recorded, except bytes, secrets and the fields in `not_recorded`.

    An entry names a row by its primary key, or by the field that the model's `recorded_key` names.

    For a model with a manager of its own, this records only rows that are saved or deleted one by one. Models that
    inherit from `Recorded` also record changes of many rows at once.
    """
    left_out = getattr(model, "not_recorded", ())
    _fields[model] = tuple(
        one.attname
        for one in model._meta.concrete_fields
        if one.name not in left_out
        and not one.primary_key
        and not isinstance(one, models.BinaryField)
        and not SECRET.search(one.name)
    )
    uid = f"recorder-{model._meta.label}"
    pre_save.connect(_before_save, sender=model, dispatch_uid=f"{uid}-before")
    post_save.connect(_after_save, sender=model, dispatch_uid=f"{uid}-after")
    pre_delete.connect(_before_delete, sender=model, dispatch_uid=f"{uid}-delete")
    return model


def recorded_models() -> set[type[models.Model]]:
    """Return the models whose changes are recorded."""
    return set(_fields)


class RecordedRows(models.QuerySet[Model]):
    """A query set that records changes of many rows at once."""

    def update(self, **values: Any) -> int:
        """Update the rows, and record up to `audit_changes_max_rows` of them."""
        recorder = _at_work.get()
        if recorder is None or self.model not in _fields:
            return super().update(**values)
        names = _fields[self.model]
        rows = self.order_by()[: NUMBERS.audit_changes_max_rows].values_list("pk", _named(self.model), *names)
        before = {pk: (key, dict(zip(names, state, strict=True))) for pk, key, *state in rows}
        count = super().update(**values)
        if count:
            rows = self.model._base_manager.filter(pk__in=before).values_list("pk", *names)
            for pk, *state in rows:
                key, known = before[pk]
                recorder.note(self.model, key, known, dict(zip(names, state, strict=True)), pk)
        return count

    def bulk_create(self, objs: Iterable[Model], *arguments: Any, **options: Any) -> list[Model]:
        """Create the rows, and record each of them."""
        made: list[Model] = super().bulk_create(objs, *arguments, **options)
        recorder = _at_work.get()
        if recorder is not None and self.model in _fields:
            for row in made:
                recorder.note(self.model, _key(row), None, _state(row), row.pk)
        return made


class Recorded(models.Model):
    """A model whose changes are all recorded."""

    # Fields that are not recorded, because they are long, or change without a person's decision.
    not_recorded: ClassVar[tuple[str, ...]] = ()

    objects = RecordedRows.as_manager()

    class Meta:
        abstract = True


@receiver(class_prepared)
def _declared(sender: type[models.Model], **_: Any) -> None:
    if issubclass(sender, Recorded) and not sender._meta.abstract:
        recorded(sender)


def _named(model: type[models.Model]) -> str:
    return str(getattr(model, "recorded_key", "pk"))


def _key(row: models.Model) -> object:
    return getattr(row, _named(type(row)))


def _state(row: models.Model) -> State:
    return {name: getattr(row, name) for name in _fields[type(row)]}


def _stored(row: models.Model) -> State | None:
    rows = type(row)._base_manager.filter(pk=row.pk)
    return rows.values(*_fields[type(row)]).first()


def _before_save(sender: type[models.Model], instance: models.Model, raw: bool = False, **_: Any) -> None:
    if _at_work.get() is not None and not raw:
        instance.__dict__["_stored"] = None if instance._state.adding else _stored(instance)


def _after_save(
    sender: type[models.Model], instance: models.Model, created: bool, raw: bool = False, **_: Any
) -> None:
    recorder = _at_work.get()
    before = instance.__dict__.pop("_stored", None)
    if recorder is not None and not raw:
        # Read the row again unless it is new: a partial save does not write all fields of the instance.
        after = _state(instance) if created else _stored(instance)
        recorder.note(sender, _key(instance), None if created else before, after, instance.pk)


def _before_delete(sender: type[models.Model], instance: models.Model, **_: Any) -> None:
    recorder = _at_work.get()
    if recorder is not None:
        stored = _stored(instance)
        recorder.names.keep(instance)
        recorder.names.learn(referred(sender, stored))
        recorder.note(sender, _key(instance), stored, None, instance.pk)


def _difference(change: Change) -> Sides | None:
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


def _plain(state: State | None) -> dict[str, Any] | None:
    if state is None:
        return None
    document: dict[str, Any] = json.loads(json.dumps(clean(state), cls=DjangoJSONEncoder))
    return document
