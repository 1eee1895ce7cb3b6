import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("capabilities", "0013_help_texts"), ("node", "0039_release_0_4")]

    operations = [
        migrations.AddField(
            model_name="snapshot",
            name="incomplete",
            field=models.TextField(
                blank=True, db_default="", default="", help_text="Why it has no dump of the latest writes."
            ),
        ),
        migrations.AddField(
            model_name="node",
            name="removed_at",
            field=models.DateTimeField(
                blank=True,
                editable=False,
                help_text="An operator has given it up, and it is not back.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="onboarding",
            name="gpu_faults",
            field=models.JSONField(
                blank=True,
                default=dict,
                editable=False,
                help_text="Why cards are out of use, by their identity.",
            ),
        ),
        migrations.AddField(
            model_name="onboarding",
            name="provisional",
            field=models.BooleanField(
                default=False,
                help_text="The demo has made this offer, so the next onboarding keeps nothing of it.",
            ),
        ),
        migrations.CreateModel(
            name="IdempotentRequest",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "key_hash",
                    models.CharField(
                        help_text="The caller and their key, hashed.", max_length=64, unique=True
                    ),
                ),
                ("request_hash", models.CharField(max_length=64)),
                ("path", models.CharField(max_length=255)),
                (
                    "leased_until",
                    models.DateTimeField(help_text="Repeats wait for the running attempt until then."),
                ),
                (
                    "work_id",
                    models.CharField(
                        blank=True, help_text="Committed together with the work.", max_length=64
                    ),
                ),
                ("sealed_response", models.BinaryField(null=True)),
                ("created_at", models.DateTimeField(db_index=True, default=django.utils.timezone.now)),
                (
                    "caller",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="+",
                        to="capabilities.identity",
                    ),
                ),
            ],
        ),
        migrations.AlterModelOptions(name="portreservation", options={"verbose_name_plural": "ports"}),
    ]
