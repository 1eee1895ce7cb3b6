"""A help text names its subject. The table stays as it is."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0052_columns_from_spec'),
    ]

    operations = [
        migrations.AlterField(
            model_name='job',
            name='generation',
            field=models.BigIntegerField(default=0, help_text="The wanted part's; 0 if the orchestrator's release sends none."),
        ),
    ]
