"""A publication names its deployment and its publisher."""

import deployments.sharing.rules
import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0013_help_texts'),
        ('deployments', '0037_vm_images_by_owner'),
    ]

    operations = [
        migrations.AddField(
            model_name='webaddress',
            name='deployment',
            field=models.ForeignKey(blank=True, help_text='The published one. For every other deployment of the name, people need a login.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='deployments.deployment'),
        ),
        migrations.AddField(
            model_name='webaddress',
            name='published_by',
            field=models.ForeignKey(blank=True, help_text='The publication counts while they may publish the deployment.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='capabilities.identity'),
        ),
        migrations.AlterField(
            model_name='deployment',
            name='team_level',
            field=models.CharField(choices=[('see', 'see it: state, log and figures'), ('use', 'use it: also open its pages, a terminal and its files'), ('manage', 'manage it: also restart, stop, start, publish and delete it')], default=deployments.sharing.rules.Level['MANAGE'], help_text='The most that members of the team may do.', max_length=6),
        ),
        migrations.AlterField(
            model_name='sharing',
            name='level',
            field=models.CharField(choices=[('see', 'see it: state, log and figures'), ('use', 'use it: also open its pages, a terminal and its files'), ('manage', 'manage it: also restart, stop, start, publish and delete it')], default=deployments.sharing.rules.Level['SEE'], max_length=6),
        ),
    ]
