"""Migration operations that Django lacks."""

from copy import copy
from typing import Any

from django.db.migrations.operations.base import Operation
from django.db.models import Field


class ColumnsLast(Operation):
    """Move `columns` of a model behind its others. The migration state has the new order, so later changes keep it.

    SQLite stores a long row in a chain of pages and follows the chain up to the column that it reads. If long documents
    come last, reading a row's state or name takes one page, and a scan of ten thousand rows takes a tenth of the time.
    PostgreSQL stores long values outside the row and does not need this.
    """

    reversible = True
    reduces_to_sql = False

    def __init__(self, model_name: str, columns: tuple[str, ...]) -> None:
        self.model_name = model_name
        self.columns = columns

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Change the order of the fields."""
        model = state.models[app_label, self.model_name.lower()]
        others = {name: field for name, field in model.fields.items() if name not in self.columns}
        model.fields = others | {name: model.fields[name] for name in self.columns}
        state.reload_model(app_label, self.model_name.lower())

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Rebuild the table on SQLite. Django does that for the change of a column, so one is said to have changed."""
        model = to_state.apps.get_model(app_label, self.model_name)
        if schema_editor.connection.vendor == "sqlite" and self.allow_migrate_model(
            schema_editor.connection.alias, model
        ):
            field = model._meta.get_field(self.columns[-1])
            before = copy(field)
            before.null = not field.null
            schema_editor.alter_field(model, before, field)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Keep the order, because no other operation depends on it."""

    def describe(self) -> str:
        return f"Put {', '.join(self.columns)} of {self.model_name} last"


class AlterDescriptions(Operation):
    """Replace many fields by ones that differ only in label, help text or choices. This runs no SQL.

    `AlterField` rebuilds the model classes after each field, which takes minutes for a thousand fields.
    """

    reversible = True

    def __init__(self, fields_by_model: dict[str, dict[str, Field[Any, Any]]]) -> None:
        self.fields_by_model = fields_by_model

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Replace the fields, and rebuild the model classes once."""
        for model_name, fields in self.fields_by_model.items():
            state.models[app_label, model_name].fields.update(fields)
        state.reload_models([(app_label, model_name) for model_name in self.fields_by_model], delay=False)

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Leave the tables as they are."""

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Leave the tables as they are."""

    def describe(self) -> str:
        return f"Alter the descriptions of the fields of {', '.join(self.fields_by_model)}"
