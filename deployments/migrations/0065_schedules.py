"""Add schedules and their runs."""

import deployments.models.schedules
import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("capabilities", "0013_help_texts"),
        ("deployments", "0064_hooks"),
    ]

    operations = [
        migrations.CreateModel(
            name="Schedule",
            fields=[
                (
                    "id",
                    models.CharField(
                        default=deployments.models.schedules.schedule_id,
                        editable=False,
                        max_length=16,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("name", models.CharField(help_text="Its runs have this name, too.", max_length=200)),
                (
                    "when",
                    models.CharField(
                        help_text="A cron line or an interval; for a service, its hours.", max_length=200
                    ),
                ),
                ("time_zone", models.CharField(default="UTC", max_length=64)),
                (
                    "if_running",
                    models.CharField(
                        choices=[("skip", "Skip"), ("queue", "Queue"), ("replace", "Replace")],
                        default="skip",
                        max_length=8,
                    ),
                ),
                (
                    "if_missed",
                    models.CharField(
                        choices=[("once", "Once"), ("skip", "Skip"), ("all", "All")],
                        default="once",
                        max_length=8,
                    ),
                ),
                ("paused", models.BooleanField(default=False)),
                (
                    "resting",
                    models.BooleanField(default=False, help_text="The hours have stopped the service."),
                ),
                (
                    "next_at",
                    models.DateTimeField(db_index=True, help_text="The first time that has no run yet."),
                ),
                (
                    "reckoned_at",
                    models.DateTimeField(
                        help_text="When that was worked out. It shows a clock that went back."
                    ),
                ),
                (
                    "machines",
                    models.CharField(
                        default="any", help_text="Whose machines its runs may use.", max_length=8
                    ),
                ),
                (
                    "deadline_s",
                    models.FloatField(blank=True, help_text="The time that a run has to start.", null=True),
                ),
                (
                    "queue_s",
                    models.FloatField(
                        blank=True, help_text="The time that a run may wait for room.", null=True
                    ),
                ),
                (
                    "agreed_limit",
                    models.CharField(
                        blank=True,
                        help_text="The owner's price limit when they agreed to more.",
                        max_length=60,
                    ),
                ),
                (
                    "agreed_price",
                    models.JSONField(blank=True, default=list, help_text="That price for an hour."),
                ),
                ("created_at", models.DateTimeField(default=django.utils.timezone.now, editable=False)),
                (
                    "one_off",
                    models.JSONField(
                        blank=True, default=dict, help_text="The service and command of a one-off."
                    ),
                ),
                ("source", models.TextField(blank=True, help_text="The YAML as submitted.")),
                (
                    "ensemble",
                    models.JSONField(
                        blank=True, default=dict, help_text="The parsed ensemble (V1) of each run."
                    ),
                ),
                (
                    "owner",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT,
                        related_name="schedules",
                        to="capabilities.identity",
                    ),
                ),
                (
                    "service",
                    models.OneToOneField(
                        blank=True,
                        help_text="The deployment whose hours these are; empty: each run is a new deployment.",
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="hours",
                        to="deployments.deployment",
                    ),
                ),
                (
                    "team",
                    models.ForeignKey(
                        blank=True,
                        help_text="Whose members see it and its runs.",
                        null=True,
                        on_delete=django.db.models.deletion.SET_NULL,
                        related_name="schedules",
                        to="capabilities.team",
                    ),
                ),
            ],
            options={
                "ordering": ["name", "id"],
            },
        ),
        migrations.CreateModel(
            name="ScheduleRun",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("due_at", models.DateTimeField()),
                (
                    "asked_by",
                    models.CharField(
                        blank=True, help_text='The person who chose "Run now"; empty: the clock.', max_length=200
                    ),
                ),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("waiting", "Waiting"),
                            ("started", "Started"),
                            ("skipped", "Skipped"),
                            ("missed", "Missed"),
                            ("refused", "Refused"),
                        ],
                        default="waiting",
                        max_length=8,
                    ),
                ),
                ("reason", models.TextField(blank=True, help_text="Why it waits, or has no deployment.")),
                (
                    "not_before",
                    models.DateTimeField(blank=True, help_text="It waits at least until then.", null=True),
                ),
                (
                    "deployment",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.SET_NULL,
                        related_name="+",
                        to="deployments.deployment",
                    ),
                ),
                (
                    "schedule",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="runs",
                        to="deployments.schedule",
                    ),
                ),
            ],
            options={
                "ordering": ["-id"],
            },
        ),
        migrations.AddConstraint(
            model_name="schedule",
            constraint=models.UniqueConstraint(
                condition=models.Q(("service", None)), fields=("owner", "name"), name="schedule_name_once"
            ),
        ),
        migrations.AddIndex(
            model_name="schedulerun",
            index=models.Index(
                condition=models.Q(("state", "waiting")), fields=["schedule"], name="schedule_run_waits"
            ),
        ),
        migrations.AddConstraint(
            model_name="schedulerun",
            constraint=models.UniqueConstraint(
                fields=("schedule", "due_at", "asked_by"), name="schedule_run_once"
            ),
        ),
    ]
