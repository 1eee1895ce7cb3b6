"""Adds the tables and columns of release 0.6."""

import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0070_fill_owners_of_names'),
    ]

    operations = [
        migrations.CreateModel(
            name='ResultsCopy',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('attempt', models.PositiveIntegerField(help_text='The number of the attempt from which the copy was taken.')),
                ('digest', models.CharField(help_text='The digest of the archive that contains the copied files.', max_length=64)),
                ('size_bytes', models.BigIntegerField(help_text='The total size of the copied files, in bytes.', verbose_name='size')),
                ('places', models.JSONField(default=list, help_text='The absolute path in the container for each entry under "results" in the ensemble file.', verbose_name='container paths')),
                ('taken_at', models.DateTimeField(default=django.utils.timezone.now, help_text="When the job had these results, by this site's clock.")),
                ('allocation', models.ForeignKey(help_text='The allocation whose results were copied.', on_delete=django.db.models.deletion.CASCADE, related_name='results_copies', to='deployments.allocation')),
            ],
            options={
                'verbose_name_plural': 'results copies',
                'ordering': ['-taken_at', '-pk'],
            },
        ),
        migrations.AddField(
            model_name='allocation',
            name='checkpoint_problem',
            field=models.TextField(blank=True, editable=False, help_text='Why the results could not be saved as a checkpoint.', null=True),
        ),
        migrations.AddField(
            model_name='allocation',
            name='results_since',
            field=models.PositiveIntegerField(blank=True, editable=False, help_text='The first attempt on this node with whose results a later attempt may continue.', null=True, verbose_name='first resumable attempt'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='resume',
            field=models.CharField(blank=True, choices=[('from_checkpoint', 'from_checkpoint'), ('on_node', 'on_node'), ('unattended', 'unattended')], editable=False, help_text="How a restarted job gets the earlier results back: from a checkpoint, also from the node's own disk (on_node), or also with an automatic restart after an eviction (unattended). Empty: every attempt starts without them.", max_length=16, null=True, verbose_name='resume mode'),
        ),
        migrations.AddField(
            model_name='deployment',
            name='first_checkpoints',
            field=models.JSONField(blank=True, editable=False, help_text="For an array's task whose previous machine was lost: by allocation, the digest of the results to continue with.", null=True, verbose_name='initial checkpoints'),
        ),
        migrations.AddField(
            model_name='update',
            name='from_copy',
            field=models.BooleanField(db_default=False, default=False, help_text='Whether the job continues from the last copy of the results, instead of waiting for an offline machine.', verbose_name='from copied results'),
        ),
        migrations.AddField(
            model_name='schedule',
            name='overrides',
            field=models.JSONField(blank=True, editable=False, help_text="The file's original values of the settings that command options have overridden. Empty for rows from before release 0.6.", null=True, verbose_name='overridden settings'),
        ),
        migrations.AddField(
            model_name='version',
            name='overrides',
            field=models.JSONField(blank=True, editable=False, help_text="The file's original values of the settings that command options have overridden. Empty for rows from before release 0.6.", null=True, verbose_name='overridden settings'),
        ),
        migrations.AddField(
            model_name='deploymentevent',
            name='code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies what happened, for programs. Events of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='deploymentevent',
            name='fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the sentence, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='allocation',
            name='desired_reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason to stop or restart, for programs.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='allocation',
            name='desired_reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason to stop or restart, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='deployment',
            name='failure_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the failure, for programs.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='deployment',
            name='failure_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the failure, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='deployment',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='deployment',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='update',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='update',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='array',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='array',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='arraytask',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='arraytask',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='hookcall',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='hookcall',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='schedulerun',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='schedulerun',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='transfer',
            name='reason_code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies the reason, for programs. Reasons of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='transfer',
            name='reason_fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the reason, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='wait',
            name='refusals',
            field=models.JSONField(blank=True, help_text='Why the dependency could not be satisfied. Shown only to people who see the predecessor.', null=True, verbose_name='failure reasons'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='progress_kind',
            field=models.CharField(blank=True, choices=[('working', 'Working'), ('building', 'Building'), ('blocked', 'Blocked')], editable=False, help_text='Whether the progress text describes ordinary work, the build of an image, or an obstacle.', max_length=12, null=True, verbose_name='kind of progress'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='timeline_statements',
            field=models.JSONField(blank=True, editable=False, help_text='The code and the fields of each of the latest timeline messages about the instance.', null=True, verbose_name='codes of timeline messages'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='give_back_reason',
            field=models.JSONField(blank=True, editable=False, help_text='Why another site has ended or paused this instance, as a code with fields.', null=True, verbose_name="provider's reason"),
        ),
        # The default comes in a second step, so that existing rows stay null.
        migrations.AddField(
            model_name='bidrequest',
            name='late_sites',
            field=models.JSONField(null=True),
        ),
        migrations.AlterField(
            model_name='bidrequest',
            name='late_sites',
            field=models.JSONField(blank=True, default=list, help_text='The DIDs of the sites for which the round was too short. Null in rounds from before release 0.6.', null=True, verbose_name='late sites'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='had_oom_kill',
            field=models.BooleanField(blank=True, help_text='Whether the last attempt ended with an exit code after another process was killed for memory. Null if that is unknown.', null=True, verbose_name='a process was killed for memory'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='progress_bar',
            field=models.JSONField(blank=True, editable=False, help_text='The description and the figures of the newest progress bar in the output of a task.', null=True),
        ),
        migrations.AddField(
            model_name='charge',
            name='end_reason',
            field=models.CharField(blank=True, choices=[('evicted', 'evicted'), ('offline', 'offline')], help_text='For interrupted work: whether the work was evicted or the machine went offline.', max_length=8, null=True),
        ),
    ]
