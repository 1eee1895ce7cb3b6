"""Tags of the admin panel: the number of rows in a table, and fields as people read them."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django import template
from django.contrib import admin
from django.contrib.admin.helpers import AdminReadonlyField
from django.db import DEFAULT_DB_ALIAS, models
from django.http import HttpRequest
from django.utils.html import format_html, format_html_join, strip_tags
from django.utils.safestring import SafeString
from django.utils.text import capfirst

from dmsweb.pages.templatetags.dms import bytes_shown, time_ago
from node.pages.rules.formats import format_time_span

register = template.Library()
NOTHING = "–"
# The keys of byte counts in documents of resources. All other counts end in `_bytes`.
SIZE_KEYS = ("size", "cache_size", "vram")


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
    """Draw a read-only field. Django draws computed fields, links to other rows, and masked password hashes."""
    row, name = readonly_field.form.instance, readonly_field.field["name"]
    is_plain_column = any(field.name == name and not field.is_relation for field in row._meta.fields)
    widget = getattr(readonly_field.form.fields.get(name), "widget", None)
    if not is_plain_column or getattr(widget, "read_only", False):
        return readonly_field.contents()
    value = getattr(row, name)
    if isinstance(value, datetime):
        return format_html("{} ({})", f"{value:%Y-%m-%d %H:%M:%S %Z}", time_ago(value))
    return render_model_field(row, name)


def render_model_field(row: models.Model, name: str) -> str:
    """Draw a column of a row. A document becomes nested lists instead of JSON, and a quantity gets its unit."""
    field, value = row._meta.get_field(name), getattr(row, name)
    if isinstance(value, datetime):
        return time_ago(value)
    if isinstance(field, models.Field) and field.choices:
        value = dict(field.flatchoices).get(value, value)
    return render_json_outline(value, name)


def render_json_outline(value: Any, name: str = "") -> SafeString:
    """Draw a JSON value: an object as names with their values, and an array as a list. `name` implies the unit."""
    if value in (None, "", [], {}):
        return format_html("{}", NOTHING)
    if isinstance(value, Mapping):
        pairs = ((key, render_json_outline(inner, key)) for key, inner in value.items())
        return format_html(
            '<dl class="outline">{}</dl>', format_html_join("", "<dt>{}</dt><dd>{}</dd>", pairs)
        )
    if isinstance(value, list):
        items = format_html_join("", "<li>{}</li>", ((render_json_outline(inner),) for inner in value))
        return format_html('<ul class="outline">{}</ul>', items)
    return format_html("<span>{}</span>", _format_scalar(value, name))


def _format_scalar(value: object, name: str) -> object:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int | float):
        if name.endswith("_bytes") or name in SIZE_KEYS:
            return bytes_shown(value)
        if name == "clock_speed":
            return f"{value / 1e9:.2f} GHz"
        if name.endswith("_s"):
            return format_time_span(value)
    return value
