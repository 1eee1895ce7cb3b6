"""Unclear attributes get plain names. Their columns keep the old ones, so this runs no SQL."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0074_overridden_settings'),
    ]

    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RenameField(
                    model_name='allocation',
                    old_name='in_way',
                    new_name='blocked_by',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='gap',
                    new_name='blocked_reason',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='must_leave',
                    new_name='leave_reason',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='lasts_s',
                    new_name='max_duration_s',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='open_before',
                    new_name='predecessor_ports',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='desired_why',
                    new_name='desired_reason',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='notes',
                    new_name='warnings',
                ),
                migrations.RenameField(
                    model_name='allocation',
                    old_name='notices',
                    new_name='timeline_lines',
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='blocked_by',
                    field=models.JSONField(blank=True, db_column='in_way', default=list, help_text='The allocations whose outdated instances have to end before it starts, as its node has found.'),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='blocked_reason',
                    field=models.CharField(blank=True, db_column='gap', help_text='Why those have to end first.', max_length=120),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='desired_reason',
                    field=models.CharField(blank=True, db_column='desired_why', help_text='Why it is to stop or to start again.', max_length=120),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='leave_reason',
                    field=models.CharField(blank=True, db_column='must_leave', help_text='Why it has to leave its machine soon.', max_length=160),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='max_duration_s',
                    field=models.FloatField(blank=True, db_column='lasts_s', help_text='The longest time that it holds its resources; empty: not known.', null=True),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='predecessor_ports',
                    field=models.JSONField(blank=True, db_column='open_before', editable=False, help_text='Until an instance of an update is up: the ports that its predecessor had open, such as 80/tcp.', null=True),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='timeline_lines',
                    field=models.TextField(blank=True, db_column='notices', help_text='The last lines that its node has written on the timeline, for its orchestrator.'),
                ),
                migrations.AlterField(
                    model_name='allocation',
                    name='warnings',
                    field=models.TextField(blank=True, db_column='notes', help_text='The settings that the node could not apply, such as a limit; one sentence a line.'),
                ),
            ],
        ),
    ]
