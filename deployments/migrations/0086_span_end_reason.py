from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0085_progress_bar'),
    ]

    operations = [
        migrations.AddField(
            model_name='charge',
            name='end_reason',
            field=models.CharField(blank=True, choices=[('evicted', 'evicted'), ('offline', 'offline')], help_text='For interrupted work: whether the work was evicted or the machine went offline.', max_length=8, null=True),
        ),
    ]
