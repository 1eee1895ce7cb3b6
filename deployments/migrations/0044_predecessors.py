from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0043_lease_tokens'),
    ]

    operations = [
        migrations.AddField(
            model_name='deployment',
            name='predecessors',
            field=models.JSONField(blank=True, default=list, editable=False, help_text='Ids of the deployments that it replaces. What they hold counts as its room. Never changed.'),
        ),
    ]
