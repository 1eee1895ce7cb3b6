"""Removes the name of the deployment ahead from stored reasons, because not all their readers may see it."""

import re
from functools import reduce
from operator import or_
from typing import Any

from django.db import migrations
from django.db.models import Q

KEPT = "the rest is kept for "
# A long text may have been cut within the name.
NAME = re.compile(rf"(?<={KEPT})(?!\d+ (?:deployments? |that wait )in the queue).+?(?=, which (?:waits for|comes first)|$)")
REASON = ("reason", "reason_fields")
COLUMNS = {
    "deployments.Allocation": ("desired_reason", "desired_reason_fields", "detail"),
    "deployments.Array": REASON,
    "deployments.ArrayTask": REASON,
    "deployments.Bid": ("bid", "reasons", "why"),
    "deployments.Deployment": (*REASON, "reasons", "failure", "failure_fields"),
    "deployments.DeploymentEvent": ("text", "fields", "data"),
    "deployments.HookCall": REASON,
    "deployments.ScheduleRun": REASON,
    "deployments.Update": (*REASON, "reasons"),
    "node.Notice": ("title", "text"),
}


def remove_name(value: object) -> object:
    if isinstance(value, dict):
        return {key: remove_name(item) for key, item in value.items()}
    if isinstance(value, list):
        return [remove_name(item) for item in value]
    return NAME.sub("another deployment in the queue", value) if isinstance(value, str) else value


def remove_names(apps: Any, schema_editor: Any) -> None:
    for model, columns in COLUMNS.items():
        rows = apps.get_model(model)._base_manager.using(schema_editor.connection.alias)
        naming = reduce(or_, (Q(**{f"{column}__icontains": KEPT}) for column in columns))
        for row in list(rows.filter(naming).values("pk", *columns)):
            changed = {column: text for column in columns if (text := remove_name(row[column])) != row[column]}
            for column, text in changed.items():
                if length_max := rows.model._meta.get_field(column).max_length:
                    changed[column] = str(text)[:length_max]
            if changed:
                rows.filter(pk=row["pk"]).update(**changed)


class Migration(migrations.Migration):
    dependencies = [("deployments", "0090_version_compose_file"), ("node", "0043_plain_names")]

    operations = [migrations.RunPython(remove_names, migrations.RunPython.noop)]
