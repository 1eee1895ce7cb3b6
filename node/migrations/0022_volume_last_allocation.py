"""A volume names the allocation that mounted it last, instead of a copy of its deployment's team."""

from typing import Any

from django.db import migrations, models


def find_last_allocations(apps: Any, schema_editor: Any) -> None:
    """Find the allocation for each volume with a team. Without one, the team's right has no reason any more."""
    allocations = apps.get_model("deployments", "Allocation").objects
    for volume in apps.get_model("node", "Volume").objects.exclude(team=None):
        rows = allocations.filter(owner=volume.owner_id, node=volume.node_id, deployment__team=volume.team_id)
        for key, mounts in rows.order_by("-created_at").values_list("pk", "spec__volume"):
            if any(mount.get("src") == volume.name for mount in mounts or ()):
                volume.last_allocation = key
                volume.save(update_fields=["last_allocation"])
                break


class Migration(migrations.Migration):
    dependencies = [("node", "0021_names_in_admin"), ("deployments", "0035_indexes_of_lists")]

    operations = [
        migrations.AddField(
            model_name="volume",
            name="last_allocation",
            field=models.CharField(
                blank=True,
                help_text="Id of the allocation that mounted it last. Whom its deployment is shared with decides about rights.",
                max_length=255,
            ),
        ),
        migrations.RunPython(find_last_allocations, migrations.RunPython.noop),
    ]
