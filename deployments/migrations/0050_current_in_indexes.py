"""Lists of allocations leave replaced instances out, and still read an index alone."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("capabilities", "0013_help_texts"),
        ("deployments", "0049_without_flags"),
        ("node", "0030_successions"),
    ]

    operations = [
        migrations.RemoveIndex(
            model_name="allocation",
            name="allocation_listed",
        ),
        migrations.RemoveIndex(
            model_name="allocation",
            name="allocation_newest",
        ),
        migrations.RemoveIndex(
            model_name="allocation",
            name="allocation_in_status",
        ),
        migrations.AddIndex(
            model_name="allocation",
            index=models.Index(
                fields=["owner", "-created_at", "id", "deployment", "status", "type", "executor", "current"],
                name="allocation_listed",
            ),
        ),
        migrations.AddIndex(
            model_name="allocation",
            index=models.Index(
                fields=["-created_at", "id", "deployment", "status", "type", "executor", "current"],
                name="allocation_newest",
            ),
        ),
        migrations.AddIndex(
            model_name="allocation",
            index=models.Index(
                fields=["status", "-created_at", "id", "deployment", "owner", "current"],
                name="allocation_in_status",
            ),
        ),
    ]
