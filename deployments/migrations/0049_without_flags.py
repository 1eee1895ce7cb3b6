"""Removes the columns that versions and wishes have replaced."""

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deployments", "0048_wishes_from_flags")]

    operations = [
        # On the way back, the column needs a value until the migration before this one fills it.
        migrations.AlterField(
            model_name='deployment',
            name='ensemble',
            field=models.JSONField(default=dict),
        ),
        migrations.RemoveField(
            model_name='allocation',
            name='moves',
        ),
        migrations.RemoveField(
            model_name='allocation',
            name='start_wanted',
        ),
        migrations.RemoveField(
            model_name='allocation',
            name='stop_wanted',
        ),
        migrations.RemoveField(
            model_name='deployment',
            name='attempts_before',
        ),
        migrations.RemoveField(
            model_name='deployment',
            name='ensemble',
        ),
        migrations.RemoveField(
            model_name='deployment',
            name='fail_wanted',
        ),
        migrations.RemoveField(
            model_name='deployment',
            name='source',
        ),
        migrations.RemoveField(
            model_name='deployment',
            name='stop_wanted',
        ),
        migrations.RemoveField(
            model_name='part',
            name='host',
        ),
        migrations.RemoveField(
            model_name='part',
            name='nodes',
        ),
        migrations.RemoveField(
            model_name='part',
            name='ports',
        ),
        migrations.AddConstraint(
            model_name='part',
            constraint=models.UniqueConstraint(fields=('deployment', 'site'), name='one_part_a_site'),
        ),
        migrations.AddConstraint(
            model_name='allocation',
            constraint=models.UniqueConstraint(condition=models.Q(('current', True)), fields=('deployment', 'ensemble_node', 'name'), name='one_current_instance'),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='version',
            field=models.ForeignKey(on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='deployments.version'),
        ),
        migrations.AlterField(
            model_name='deployment',
            name='version',
            field=models.ForeignKey(editable=False, help_text='The version that is wanted.', on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='deployments.version'),
        ),
    ]
