from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deployments", "0082_late_sites"),
    ]

    operations = [
        migrations.AddField(
            model_name="allocation",
            name="had_oom_kill",
            field=models.BooleanField(
                blank=True,
                help_text="Whether the last attempt ended with an exit code after another process was killed for memory. Null if that is unknown.",
                null=True,
                verbose_name="a process was killed for memory",
            ),
        ),
    ]
