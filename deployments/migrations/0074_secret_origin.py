from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deployments", "0073_offline_sites_and_evictions")]

    # Existing rows stay unknown: a person may have set a secret that has a generated name.
    operations = [
        migrations.AddField(
            model_name="secret",
            name="origin",
            field=models.CharField(
                choices=[("unknown", "Unknown"), ("person", "Person"), ("generated", "Generated")],
                db_default="unknown",
                default="unknown",
                editable=False,
                help_text="Where its present value came from.",
                max_length=9,
            ),
        ),
    ]
