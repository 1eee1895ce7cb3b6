from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deployments", "0057_consent_and_lending")]

    operations = [
        migrations.AddField(
            model_name="bidrequest",
            name="own_only",
            field=models.TextField(
                blank=True,
                default="",
                help_text="Why it may use only this site's machines, so that no site was asked.",
            ),
        ),
    ]
