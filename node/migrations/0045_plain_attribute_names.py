"""Unclear attributes get plain names. Their columns keep the old ones, so this runs no SQL."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('node', '0044_invitation_admits_host'),
    ]

    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RenameField(
                    model_name='node',
                    old_name='observed',
                    new_name='observed_location',
                ),
                migrations.RenameField(
                    model_name='node',
                    old_name='vacating',
                    new_name='drain_moves_services',
                ),
                migrations.RenameField(
                    model_name='node',
                    old_name='vacate_by',
                    new_name='drain_deadline',
                ),
                migrations.RenameField(
                    model_name='portreservation',
                    old_name='heir',
                    new_name='is_waiting',
                ),
                migrations.RemoveConstraint(
                    model_name='portreservation',
                    name='port_held_once',
                ),
                migrations.AlterField(
                    model_name='node',
                    name='drain_deadline',
                    field=models.DateTimeField(blank=True, db_column='vacate_by', editable=False, help_text='Its drain stops what has not left by then.', null=True),
                ),
                migrations.AlterField(
                    model_name='node',
                    name='drain_moves_services',
                    field=models.BooleanField(db_column='vacating', default=False, editable=False, help_text='Its drain moves services away.'),
                ),
                migrations.AlterField(
                    model_name='node',
                    name='observed_location',
                    field=models.JSONField(blank=True, db_column='observed', default=dict, editable=False, help_text='Where its public address says that it is.'),
                ),
                migrations.AlterField(
                    model_name='portreservation',
                    name='is_waiting',
                    field=models.BooleanField(db_column='heir', default=False, help_text='It gets the port when a predecessor releases it.'),
                ),
                migrations.AddConstraint(
                    model_name='portreservation',
                    constraint=models.UniqueConstraint(condition=models.Q(('is_waiting', False)), fields=('node', 'port'), name='port_held_once'),
                ),
            ],
        ),
    ]
