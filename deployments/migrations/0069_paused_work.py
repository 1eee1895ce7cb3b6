"""Deployments and instances store that they are paused."""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def mark_services(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    deployments = apps.get_model("deployments", "Deployment").objects.using(schema_editor.connection.alias)
    deployments.filter(hours__resting=True, delete_wanted=False).update(off_hours_at=models.F("updated_at"))


def mark_schedules(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    schedules = apps.get_model("deployments", "Schedule").objects.using(schema_editor.connection.alias)
    schedules.filter(service__off_hours_at__isnull=False).update(resting=True)  # type: ignore[misc]


class Migration(migrations.Migration):
    dependencies = [
        ("capabilities", "0013_help_texts"),
        ("deployments", "0068_release_0_4"),
        ("node", "0039_release_0_4"),
    ]

    operations = [
        migrations.AddField(
            model_name="allocation",
            name="evicted",
            field=models.BooleanField(
                blank=True,
                editable=False,
                help_text="Its last stop gave the machine back to its owners. It continues there afterwards.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="deployment",
            name="off_hours_at",
            field=models.DateTimeField(
                blank=True,
                editable=False,
                help_text="Its hours stopped it then, and start it when they begin again.",
                null=True,
            ),
        ),
        migrations.AddIndex(
            model_name="deployment",
            index=models.Index(
                condition=models.Q(("off_hours_at__isnull", False)),
                fields=["off_hours_at"],
                name="deployment_off_hours",
            ),
        ),
        migrations.RunPython(mark_services, mark_schedules),
        migrations.RemoveField(model_name="schedule", name="resting"),
    ]
