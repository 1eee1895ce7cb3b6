"""Unclear attributes get plain names. Their columns keep the old ones, so this runs no SQL."""

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0014_release_0_5'),
    ]

    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RenameField(
                    model_name='token',
                    old_name='former_of',
                    new_name='former_holding',
                ),
                migrations.AlterField(
                    model_name='token',
                    name='former_holding',
                    field=models.ForeignKey(blank=True, db_column='former_of_id', editable=False, help_text='Whose role it was for until another token replaced it.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='former_tokens', to='capabilities.roleholding'),
                ),
            ],
        ),
    ]
