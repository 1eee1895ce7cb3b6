"""Says of an unnamed volume what declares it."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("node", "0023_volume_without_team"),
    ]

    operations = [
        migrations.AddField(
            model_name="volume",
            name="allocation_name",
            field=models.CharField(
                blank=True, help_text="The allocation that declares an unnamed volume.", max_length=255
            ),
        ),
        migrations.AddField(
            model_name="volume",
            name="deployment_key",
            field=models.CharField(
                blank=True,
                help_text="The id of the deployment that had an unnamed volume last.",
                max_length=64,
            ),
        ),
        migrations.AddField(
            model_name="volume",
            name="deployment_name",
            field=models.CharField(
                blank=True,
                help_text="An unnamed volume belongs to the deployments of this name.",
                max_length=200,
            ),
        ),
        migrations.AddField(
            model_name="volume",
            name="destination",
            field=models.TextField(blank=True, help_text="The path at which an unnamed volume is declared."),
        ),
    ]
