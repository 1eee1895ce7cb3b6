from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deployments", "0076_facts_from_sentences"),
    ]

    operations = [
        migrations.AlterField(
            model_name="bidrequest",
            name="late_sites",
            field=models.JSONField(
                blank=True,
                default=list,
                help_text="The DIDs of the sites for which the round was too short.",
                verbose_name="late sites",
            ),
        ),
    ]
