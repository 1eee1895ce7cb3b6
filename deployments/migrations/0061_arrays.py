"""Arrays, their tasks, and the mark of a deployment that is one run of a series."""

import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0013_help_texts'),
        ('deployments', '0060_private_networks'),
        ('node', '0001_initial'),
    ]

    operations = [
        migrations.CreateModel(
            name='Array',
            fields=[
                ('id', models.CharField(max_length=32, primary_key=True, serialize=False)),
                ('name', models.CharField(max_length=200)),
                ('state', models.CharField(choices=[('running', 'Running'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='running', max_length=9)),
                ('reason', models.TextField(blank=True, help_text='Why no further task starts now, or why it was given up.')),
                ('stopping', models.BooleanField(default=False, help_text='Somebody has cancelled it.')),
                ('at_once', models.PositiveIntegerField(default=0, help_text='The most tasks that run at once; 0: any.')),
                ('retries', models.PositiveIntegerField(default=0, help_text='How often a failed task runs again.')),
                ('retry_pause_s', models.FloatField(default=0.0, help_text='Before the first retry; it doubles each time.')),
                ('deadline_s', models.FloatField(blank=True, help_text='Each task has to run within this time.', null=True)),
                ('machines', models.CharField(default='any', help_text='Whose machines its tasks may use.', max_length=8)),
                ('agreed', models.BooleanField(default=False, help_text="It may cost more than its owner's limit.")),
                ('total', models.PositiveIntegerField()),
                ('running', models.PositiveIntegerField(default=0)),
                ('done', models.PositiveIntegerField(default=0)),
                ('failed', models.PositiveIntegerField(default=0)),
                ('cancelled', models.PositiveIntegerField(default=0)),
                ('created_at', models.DateTimeField(default=django.utils.timezone.now, editable=False)),
                ('started_at', models.DateTimeField(blank=True, help_text='When a task first got a machine.', null=True)),
                ('next_at', models.DateTimeField(blank=True, help_text='No task is submitted before then.', null=True)),
                ('held_at', models.DateTimeField(blank=True, help_text='Since then no task could start.', null=True)),
                ('watched_at', models.DateTimeField(blank=True, help_text='When its owner last watched it.', null=True)),
                ('ended_at', models.DateTimeField(blank=True, null=True)),
                ('ensemble', models.JSONField(help_text='The parsed ensemble (V1) of every task, without its variables.')),
            ],
            options={
                'ordering': ['-created_at'],
            },
        ),
        migrations.CreateModel(
            name='ArrayTask',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('index', models.PositiveIntegerField()),
                ('state', models.CharField(choices=[('waiting', 'Waiting'), ('queued', 'Queued'), ('running', 'Running'), ('done', 'Done'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='waiting', max_length=9)),
                ('tries', models.PositiveIntegerField(default=0)),
                ('failures', models.PositiveIntegerField(default=0, help_text='Tries that count against the retries.')),
                ('losses', models.PositiveIntegerField(default=0, help_text='Tries whose machine was lost.')),
                ('next_at', models.DateTimeField(blank=True, help_text='The end of its pause before a retry.', null=True)),
                ('exit_code', models.IntegerField(blank=True, null=True)),
                ('ended_at', models.DateTimeField(blank=True, null=True)),
                ('reason', models.TextField(blank=True, help_text='Why its last try did not complete.')),
                ('line', models.TextField(blank=True, help_text='Its line of the file, if the array has lines.')),
            ],
        ),
        migrations.RemoveIndex(
            model_name='deployment',
            name='deployment_listed',
        ),
        migrations.RemoveIndex(
            model_name='deployment',
            name='deployment_newest',
        ),
        migrations.RemoveIndex(
            model_name='deployment',
            name='deployment_changed',
        ),
        migrations.RemoveIndex(
            model_name='deployment',
            name='deployment_in_status',
        ),
        migrations.AddField(
            model_name='deployment',
            name='series',
            field=models.CharField(blank=True, db_default='', default='', editable=False, help_text='The array or schedule of which it is one run, such as `array:ID`. Lists leave runs out.', max_length=64),
        ),
        migrations.AddIndex(
            model_name='deployment',
            index=models.Index(fields=['owner', 'series', '-created_at', '-id', 'delete_wanted', 'status', 'outcome', 'queued_at', 'name', 'updated_at', 'only_tasks'], name='deployment_listed'),
        ),
        migrations.AddIndex(
            model_name='deployment',
            index=models.Index(fields=['series', '-created_at', '-id', 'delete_wanted', 'status', 'outcome', 'queued_at', 'owner', 'name'], name='deployment_newest'),
        ),
        migrations.AddIndex(
            model_name='deployment',
            index=models.Index(fields=['-created_at', '-id', 'delete_wanted'], name='deployment_created'),
        ),
        migrations.AddIndex(
            model_name='deployment',
            index=models.Index(fields=['series', 'updated_at', 'id', 'owner', 'delete_wanted'], name='deployment_changed'),
        ),
        migrations.AddIndex(
            model_name='deployment',
            index=models.Index(fields=['status', 'series', '-created_at', '-id', 'owner', 'delete_wanted', 'outcome', 'queued_at', 'name', 'updated_at', 'only_tasks'], name='deployment_in_status'),
        ),
        migrations.AddField(
            model_name='array',
            name='orchestrator',
            field=models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, related_name='+', to='node.node'),
        ),
        migrations.AddField(
            model_name='array',
            name='owner',
            field=models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, related_name='arrays', to='capabilities.identity'),
        ),
        migrations.AddField(
            model_name='array',
            name='team',
            field=models.ForeignKey(blank=True, null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='arrays', to='capabilities.team'),
        ),
        migrations.AddField(
            model_name='arraytask',
            name='array',
            field=models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='tasks', to='deployments.array'),
        ),
        migrations.AddField(
            model_name='arraytask',
            name='deployment',
            field=models.OneToOneField(blank=True, help_text='Its last try, which has its log and its results.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='deployments.deployment'),
        ),
        migrations.AddIndex(
            model_name='array',
            index=models.Index(fields=['owner', '-created_at'], name='array_listed'),
        ),
        migrations.AddIndex(
            model_name='array',
            index=models.Index(fields=['state', '-created_at'], name='array_in_state'),
        ),
        migrations.AddIndex(
            model_name='arraytask',
            index=models.Index(fields=['array', 'state', 'index'], name='array_task_in_state'),
        ),
        migrations.AddConstraint(
            model_name='arraytask',
            constraint=models.UniqueConstraint(fields=('array', 'index'), name='array_index_once'),
        ),
    ]
