"""An image names the deployment that brought it, instead of a copy of its team. Workers fill that in."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('node', '0024_unnamed_volumes'),
    ]

    operations = [
        migrations.RemoveField(
            model_name='image',
            name='team',
        ),
        migrations.AddField(
            model_name='image',
            name='pulled_for',
            field=models.CharField(blank=True, help_text='Id of the deployment for which the site pulled it. Whom that is shared with decides about rights.', max_length=64),
        ),
    ]
