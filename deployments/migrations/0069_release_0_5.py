import uuid

import django.db.models.deletion
from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def mark_services(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    deployments = apps.get_model("deployments", "Deployment").objects.using(schema_editor.connection.alias)
    deployments.filter(hours__resting=True, delete_wanted=False).update(off_hours_at=models.F("updated_at"))


def mark_schedules(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    schedules = apps.get_model("deployments", "Schedule").objects.using(schema_editor.connection.alias)
    schedules.filter(service__off_hours_at__isnull=False).update(resting=True)  # type: ignore[misc]


class Migration(migrations.Migration):
    dependencies = [
        ("capabilities", "0013_help_texts"),
        ("deployments", "0068_release_0_4"),
        ("node", "0040_release_0_5"),
    ]

    operations = [
        migrations.AddField(
            model_name="allocation",
            name="evicted",
            field=models.BooleanField(
                blank=True,
                editable=False,
                help_text="Its last stop gave the machine back to its owners. It continues there afterwards.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="deployment",
            name="off_hours_at",
            field=models.DateTimeField(
                blank=True,
                editable=False,
                help_text="Its hours stopped it then, and start it when they begin again.",
                null=True,
            ),
        ),
        migrations.AddIndex(
            model_name="deployment",
            index=models.Index(
                condition=models.Q(("off_hours_at__isnull", False)),
                fields=["off_hours_at"],
                name="deployment_off_hours",
            ),
        ),
        migrations.RunPython(mark_services, mark_schedules),
        migrations.RemoveField(model_name="schedule", name="resting"),
        migrations.AddField(
            model_name="array",
            name="name_owners",
            field=models.JSONField(
                blank=True,
                editable=False,
                help_text="Whose secrets, datasets and disk images it names.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="deployment",
            name="name_owners",
            field=models.JSONField(
                blank=True,
                editable=False,
                help_text="Whose secrets, datasets and disk images it names.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="schedule",
            name="name_owners",
            field=models.JSONField(
                blank=True,
                editable=False,
                help_text="Whose secrets, datasets and disk images it names.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="wait",
            name="after_ended_at",
            field=models.DateTimeField(
                blank=True, help_text="The end of the run that last met it.", null=True
            ),
        ),
        migrations.AddField(
            model_name="wait",
            name="after_owner",
            field=models.ForeignKey(
                blank=True,
                help_text="Whose later work of this name takes its place; empty if it was named by its id.",
                null=True,
                on_delete=django.db.models.deletion.SET_NULL,
                related_name="+",
                to="capabilities.identity",
            ),
        ),
        migrations.AddField(
            model_name="wait",
            name="earlier_bundles",
            field=models.JSONField(
                blank=True,
                default=list,
                help_text="The digests of earlier results, which versions may still mount.",
            ),
        ),
        migrations.CreateModel(
            name="SshLogin",
            fields=[
                (
                    "id",
                    models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False),
                ),
                (
                    "execution_id",
                    models.CharField(help_text="The attempt that its processes run in.", max_length=80),
                ),
                ("from_peer", models.BooleanField(default=False, help_text="The owner is another site.")),
                (
                    "token_key",
                    models.CharField(
                        blank=True, help_text="The key of the API token, if one was used.", max_length=64
                    ),
                ),
                (
                    "user",
                    models.CharField(
                        blank=True, help_text="The user inside; empty: the workload's.", max_length=64
                    ),
                ),
                ("revoked", models.BooleanField(default=False, help_text="Its processes are to be killed.")),
                (
                    "allocation",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="ssh_logins",
                        to="deployments.allocation",
                    ),
                ),
                (
                    "owner",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT,
                        related_name="ssh_logins",
                        to="capabilities.identity",
                    ),
                ),
            ],
        ),
        migrations.AddField(
            model_name="allocation",
            name="checkpoint",
            field=models.CharField(
                blank=True,
                editable=False,
                help_text="Digest of the results with which it begins; after an eviction, of those for its successor.",
                max_length=64,
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="allocation",
            name="checkpoint_due",
            field=models.BooleanField(
                blank=True,
                editable=False,
                help_text="Its results have yet to become its checkpoint.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="allocation",
            name="end_reported_at",
            field=models.DateTimeField(
                blank=True,
                editable=False,
                help_text="When this site heard that it had ended elsewhere.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="allocation",
            name="interruption",
            field=models.CharField(
                blank=True,
                editable=False,
                help_text="Why its attempt was interrupted.",
                max_length=16,
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="deployment",
            name="waits_for_machine",
            field=models.BooleanField(
                blank=True,
                editable=False,
                help_text="Its machines are offline, or were taken back.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="job",
            name="budget_s",
            field=models.FloatField(
                blank=True,
                help_text="Its share of its owner's budget lasts so long without its site.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="job",
            name="offline_limit_s",
            field=models.FloatField(
                blank=True,
                help_text="It is paused after so long without its site; empty before 0.5.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="lendingpause",
            name="evicts",
            field=models.BooleanField(default=False, help_text="Their running work has to leave, too."),
        ),
        migrations.AddField(
            model_name="lendingpause",
            name="gpu",
            field=models.CharField(
                blank=True, default="", help_text="The card that its owner uses.", max_length=300
            ),
        ),
        migrations.AddField(
            model_name="lendingpause",
            name="node",
            field=models.ForeignKey(
                blank=True,
                help_text="Empty: all.",
                null=True,
                on_delete=django.db.models.deletion.CASCADE,
                related_name="+",
                to="node.node",
            ),
        ),
        migrations.AddField(
            model_name="lendingpause",
            name="until",
            field=models.DateTimeField(blank=True, help_text="Empty: until somebody resumes.", null=True),
        ),
        migrations.AddField(
            model_name="part",
            name="left_at",
            field=models.DateTimeField(
                blank=True, help_text="The site said then that it shuts down.", null=True
            ),
        ),
        migrations.AddField(
            model_name="part",
            name="offline_limit_s",
            field=models.FloatField(
                blank=True,
                help_text="The site runs it for so long without this one; empty before 0.5.",
                null=True,
            ),
        ),
        migrations.AlterField(
            model_name="lendingpause",
            name="by",
            field=models.CharField(
                blank=True, help_text="The name of the person who paused, if any did.", max_length=160
            ),
        ),
        migrations.AddIndex(
            model_name="allocation",
            index=models.Index(
                condition=models.Q(("checkpoint_due", True)), fields=["id"], name="allocation_checkpoint_due"
            ),
        ),
        # Existing rows stay unknown: a person may have set a secret that has a generated name.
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
        migrations.AlterField(
            model_name="webaddress",
            name="access",
            field=models.CharField(
                choices=[
                    ("login", "people who may use the deployment"),
                    ("link", "anybody with the link"),
                    ("everybody", "everybody"),
                ],
                default="login",
                help_text="The people who may open it.",
                max_length=10,
            ),
        ),
    ]
