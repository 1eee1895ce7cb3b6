import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0013_help_texts'),
        ('deployments', '0069_paused_work'),
    ]

    operations = [
        migrations.AddField(
            model_name='array',
            name='name_owners',
            field=models.JSONField(blank=True, editable=False, help_text='Whose secrets, datasets and disk images it names.', null=True),
        ),
        migrations.AddField(
            model_name='deployment',
            name='name_owners',
            field=models.JSONField(blank=True, editable=False, help_text='Whose secrets, datasets and disk images it names.', null=True),
        ),
        migrations.AddField(
            model_name='schedule',
            name='name_owners',
            field=models.JSONField(blank=True, editable=False, help_text='Whose secrets, datasets and disk images it names.', null=True),
        ),
        migrations.AddField(
            model_name='wait',
            name='after_ended_at',
            field=models.DateTimeField(blank=True, help_text='The end of the run that last met it.', null=True),
        ),
        migrations.AddField(
            model_name='wait',
            name='after_owner',
            field=models.ForeignKey(blank=True, help_text='Whose later work of this name takes its place; empty if it was named by its id.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='capabilities.identity'),
        ),
        migrations.AddField(
            model_name='wait',
            name='earlier_bundles',
            field=models.JSONField(blank=True, default=list, help_text='The digests of earlier results, which versions may still mount.'),
        ),
    ]
