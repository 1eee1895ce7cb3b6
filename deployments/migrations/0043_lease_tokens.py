from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0042_held_results'),
    ]

    operations = [
        migrations.AddField(
            model_name='allocation',
            name='lease_token',
            field=models.CharField(blank=True, editable=False, help_text='Names the last claim, and the worker that made it.', max_length=64),
        ),
        migrations.AddField(
            model_name='share',
            name='lease_token',
            field=models.CharField(blank=True, editable=False, help_text='Names the last claim, and the worker that made it.', max_length=64),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='lease_until',
            field=models.DateTimeField(blank=True, editable=False, help_text='A worker has claimed it until then.', null=True),
        ),
        migrations.AlterField(
            model_name='share',
            name='lease_until',
            field=models.DateTimeField(blank=True, editable=False, help_text='A worker has claimed it until then.', null=True),
        ),
    ]
