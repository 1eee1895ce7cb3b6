from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deployments", "0081_give_back_reason"),
    ]

    # The default comes in a second step, so that existing rows stay null.
    operations = [
        migrations.AddField(
            model_name="bidrequest",
            name="late_sites",
            field=models.JSONField(null=True),
        ),
        migrations.AlterField(
            model_name="bidrequest",
            name="late_sites",
            field=models.JSONField(
                blank=True,
                default=list,
                help_text="The DIDs of the sites for which the round was too short. Null in rounds from before release 0.6.",
                null=True,
                verbose_name="late sites",
            ),
        ),
    ]
