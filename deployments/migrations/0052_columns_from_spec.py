"""Moves what a node has added to an allocation's spec into columns of their own."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from django.db import migrations, models

# The member of the spec, and its column.
MOVED = {"granted": "granted", "image_healthcheck": "image_check", "lasts_s": "lasts_s"}
BATCH = 200


def _each(rows: Any) -> Iterator[tuple[Any, ...]]:
    """Yield key, spec and columns of each row. No query stays open while the caller writes."""
    keys = iter(list(rows.values_list("pk", flat=True)))
    while batch := list(islice(keys, BATCH)):
        yield from list(rows.filter(pk__in=batch).values_list("pk", "spec", *MOVED.values()))


def split(apps: Any, schema_editor: Any) -> None:
    rows = apps.get_model("deployments", "Allocation").objects
    for pk, spec, *_ in _each(rows):
        if columns := {column: spec.pop(member) for member, column in MOVED.items() if member in spec}:
            rows.filter(pk=pk).update(spec=spec, **columns)


def join(apps: Any, schema_editor: Any) -> None:
    rows = apps.get_model("deployments", "Allocation").objects
    for pk, spec, *values in _each(rows):
        members = {member: value for member, value in zip(MOVED, values, strict=True) if value}
        rows.filter(pk=pk).update(spec=spec | members)


class Migration(migrations.Migration):
    dependencies = [("deployments", "0051_job_digest")]

    operations = [
        migrations.AddField(
            model_name="allocation",
            name="granted",
            field=models.JSONField(
                blank=True, default=dict, help_text="The resources that its node has committed to it."
            ),
        ),
        migrations.AddField(
            model_name="allocation",
            name="image_check",
            field=models.JSONField(
                blank=True, null=True, help_text="The health check that the image of its attempt brings."
            ),
        ),
        migrations.AddField(
            model_name="allocation",
            name="lasts_s",
            field=models.FloatField(
                blank=True,
                null=True,
                help_text="The longest time that it holds its resources; empty: not known.",
            ),
        ),
        migrations.RunPython(split, join),
    ]
