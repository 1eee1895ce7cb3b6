from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deployments", "0074_secret_origin")]

    operations = [
        migrations.AddIndex(
            model_name="job",
            index=models.Index(fields=["next_at"], condition=models.Q(over=False), name="job_open"),
        ),
        migrations.AddIndex(
            model_name="part",
            index=models.Index(
                fields=["next_at"],
                condition=~models.Q(state="ended", observed_generation__gte=models.F("generation")),
                name="part_unsettled",
            ),
        ),
    ]
