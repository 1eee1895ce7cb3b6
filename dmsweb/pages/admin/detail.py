"""The base class of the four main admins: data for a whole list at once, and the parts of a row's page."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib import admin
from django.contrib.admin.utils import flatten_fieldsets, label_for_field
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse

from capabilities.admin import ReadOnlyAdmin
from dmsweb.pages.admin.columns import render_row_link
from dmsweb.pages.templatetags.panel import render_model_field

RELATED_ROWS_MAX = 10


@dataclass(frozen=True, slots=True)
class RelatedTable:
    """The first rows of another table. Each cell is a pair of its column's label and its content."""

    title: str
    labels: list[str]
    rows: list[list[tuple[str, str]]]
    has_more: bool
    list_url: str


@dataclass(frozen=True, slots=True)
class RowAction:
    """An action of the list, offered on the page of one row."""

    name: str
    label: str
    warning: str


def build_related_table(
    title: str, rows: QuerySet[Any], columns: Sequence[str], list_url: str = ""
) -> RelatedTable:
    """Draw rows with columns of their own admin list. The first column links to each row."""
    model_admin = admin.site.get_model_admin(rows.model)
    first_rows = list(rows[: RELATED_ROWS_MAX + 1])
    shown_rows = first_rows[:RELATED_ROWS_MAX]
    if shown_rows and isinstance(model_admin, ReadOnlyAdmin):
        model_admin.prepare_rows(shown_rows)
    labels = [str(label_for_field(column, rows.model, model_admin)) for column in columns]

    def render_row(row: Model) -> list[tuple[str, str]]:
        first, *others = (
            getattr(model_admin, column)(row)
            if hasattr(model_admin, column)
            else render_model_field(row, column)
            for column in columns
        )
        return list(zip(labels, [render_row_link(row, first), *others], strict=True))

    has_more = len(first_rows) > RELATED_ROWS_MAX
    return RelatedTable(title, labels, [render_row(row) for row in shown_rows], has_more, list_url)


class DetailedAdmin[Details](ReadOnlyAdmin):
    """An admin whose columns need data that no foreign key leads to, so `list_select_related` cannot load it."""

    change_form_template = "admin/detail.html"
    editable_fields: tuple[str, ...] = ()
    # The help of the fields that the admin computes. Model fields bring their own.
    help_texts: Mapping[str, str] = {}

    def load_details(self, rows: Sequence[Any]) -> list[Details]:
        """Return the details of each row, with a fixed number of queries."""
        raise NotImplementedError

    def format_title(self, row: Any) -> str:
        """Return the heading of a row's page."""
        return str(row)

    def list_related_tables(self, row: Any) -> Iterable[RelatedTable]:
        """Return the tables on a row's page. The page leaves out the empty ones."""
        return ()

    def list_row_actions(self, row: Any) -> Iterable[str]:
        """Return the names of the actions that make sense in the row's state."""
        return ()

    def prepare_rows(self, rows: Sequence[Model]) -> None:
        """Cache the details on the rows, because all requests share the admin object."""
        for row, details in zip(rows, self.load_details(rows), strict=True):
            vars(row)["admin_details"] = details

    def get_details(self, row: Model) -> Details:
        """Return the details of a row. Outside a list, the first call loads them."""
        if "admin_details" not in vars(row):
            self.prepare_rows([row])
        details: Details = vars(row)["admin_details"]
        return details

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Fold the model fields that no group names into a last group, so that new fields need no entry here."""
        groups = list(self.fieldsets or ())
        placed = {*flatten_fieldsets(groups), *(self.exclude or ())}
        others = [field.name for field in self.opts.fields if field.name not in placed]
        return [*groups, ("Internals", {"fields": others, "classes": ["collapse"]})]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Return all fields except `editable_fields`."""
        names = flatten_fieldsets(self.get_fieldsets(request, obj))
        return [name for name in names if name not in self.editable_fields]

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        """Return the form with the help of the computed fields."""
        return super().get_form(request, obj, change, help_texts=self.help_texts, **kwargs)

    def render_change_form(
        self,
        request: HttpRequest,
        context: dict[str, Any],
        add: bool = False,
        change: bool = False,
        form_url: str = "",
        obj: Any = None,
    ) -> HttpResponse:
        """Add the title, the actions and the related rows to the page."""
        labels = dict(self.get_action_choices(request))
        context |= {
            "title": self.format_title(obj),
            "subtitle": None,
            "row_description": self.describe_row(obj),
            "row_actions": [
                RowAction(name, labels[name], self.action_warnings.get(name, ""))
                for name in self.list_row_actions(obj)
            ],
            "related_tables": [table for table in self.list_related_tables(obj) if table.rows],
        }
        return super().render_change_form(request, context, add, change, form_url, obj)
