"""Tags of the admin panel: the number of rows in a table, and documents as lists that people can read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from django import template
from django.contrib import admin
from django.contrib.admin.helpers import AdminReadonlyField
from django.db import DEFAULT_DB_ALIAS, models
from django.http import HttpRequest
from django.utils.html import format_html, format_html_join, strip_tags
from django.utils.safestring import SafeString
from django.utils.text import capfirst

register = template.Library()
NOTHING = "–"


@register.simple_tag
def rows_in(request: HttpRequest, listed: Mapping[str, Any]) -> str:
    """Return the number of rows for an entry of `app_list`. Nonces last minutes in a database of their own."""
    rows = admin.site.get_model_admin(listed["model"]).get_queryset(request)
    return f"{rows.count():,}" if rows.db == DEFAULT_DB_ALIAS else ""


@register.filter
def label_cells(cells: Sequence[SafeString], headers: Sequence[Mapping[str, object]]) -> SafeString:
    """Add its column's title to each cell that Django has drawn. A phone shows rows as cards with these labels."""
    tag_end = len("<td")
    parts = (
        (SafeString(cell[:tag_end]), capfirst(strip_tags(str(header["text"]))), SafeString(cell[tag_end:]))
        for cell, header in zip(cells, headers, strict=True)
    )
    return format_html_join("", '{} data-label="{}"{}', parts)


@register.filter
def readable(readonly_field: AdminReadonlyField) -> str:
    """Draw a read-only field. A document becomes nested lists instead of JSON."""
    row, field = readonly_field.form.instance, readonly_field.field["name"]
    if any(
        model_field.name == field and isinstance(model_field, models.JSONField)
        for model_field in row._meta.fields
    ):
        return render_json_outline(getattr(row, field))
    return readonly_field.contents()


def render_json_outline(value: Any) -> SafeString:
    """Draw a JSON value: an object as names with their values, and an array as a list."""
    if value in (None, "", [], {}):
        return format_html("{}", NOTHING)
    if isinstance(value, Mapping):
        pairs = ((name, render_json_outline(inner)) for name, inner in value.items())
        return format_html(
            '<dl class="outline">{}</dl>', format_html_join("", "<dt>{}</dt><dd>{}</dd>", pairs)
        )
    if isinstance(value, list):
        items = format_html_join("", "<li>{}</li>", ((render_json_outline(inner),) for inner in value))
        return format_html('<ul class="outline">{}</ul>', items)
    return format_html("<span>{}</span>", ("yes" if value else "no") if isinstance(value, bool) else value)
