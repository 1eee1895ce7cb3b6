"""Adds what the row of a volume needs on another site, and without its files."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('node', '0025_image_pulled_for'),
    ]

    operations = [
        migrations.AddField(
            model_name='volume',
            name='disputed',
            field=models.BooleanField(default=False, help_text='On another site: several people used it, and each has a row of it.'),
        ),
        migrations.AddField(
            model_name='volume',
            name='missing_at',
            field=models.DateTimeField(blank=True, help_text='Its files are gone since then. Nothing mounts it until they are back.', null=True),
        ),
        migrations.AddField(
            model_name='volume',
            name='stored_as',
            field=models.CharField(blank=True, help_text='On another site: its name there.', max_length=128),
        ),
    ]
