"""A queue group's share is called its weight. The table stays as it is."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0045_trace'),
    ]

    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RemoveConstraint(model_name='queuegroup', name='queue_share_positive'),
                migrations.RenameField(model_name='queuegroup', old_name='share', new_name='weight'),
                migrations.AlterField(
                    model_name='queuegroup',
                    name='weight',
                    field=models.FloatField(db_column='share', default=1.0, help_text='How much it may use, compared with the other groups.'),
                ),
                migrations.AddConstraint(
                    model_name='queuegroup',
                    constraint=models.CheckConstraint(condition=models.Q(('weight__gt', 0)), name='queue_share_positive'),
                ),
            ],
        ),
    ]
