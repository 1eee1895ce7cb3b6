"""Adds the tables and columns of release 0.6."""

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0014_release_0_5'),
        ('node', '0040_release_0_5'),
    ]

    operations = [
        migrations.AddField(
            model_name='peer',
            name='endpoint_address',
            field=models.TextField(blank=True, editable=False, help_text="The key of the other site's iroh endpoint, with the endpoint's relay and IP addresses."),
        ),
        migrations.AddField(
            model_name='peer',
            name='endpoint_key',
            field=models.CharField(blank=True, db_index=True, editable=False, help_text="The public key of the other site's iroh endpoint. Empty for a site without one.", max_length=64),
        ),
        migrations.AddField(
            model_name='sitesettings',
            name='connection_mode',
            field=models.CharField(blank=True, choices=[('anywhere', 'From anywhere'), ('direct', 'Directly only'), ('off', 'Off')], help_text='How pooled sites may connect through home routers. Empty until an administrator has chosen.', max_length=8),
        ),
        migrations.AddField(
            model_name='sitesettings',
            name='relay_urls',
            field=models.CharField(blank=True, help_text='The URLs of iroh relays that replace the public ones, separated by commas.', max_length=1000, verbose_name='relays'),
        ),
        migrations.AddField(
            model_name='peer',
            name='left_at',
            field=models.DateTimeField(blank=True, editable=False, help_text='When the other site announced a shutdown. Emptied when that site is heard from again.', null=True, verbose_name='shut down at'),
        ),
        migrations.CreateModel(
            name='GuestOutput',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('deployment_id', models.CharField(help_text='The ID of the deployment that produced the results and logs.', max_length=64, verbose_name='deployment ID')),
                ('results_bytes', models.BigIntegerField(help_text='The size of the stored results, in bytes.', verbose_name='size of results')),
                ('log_bytes', models.BigIntegerField(help_text='The size of the stored logs, in bytes.', verbose_name='size of logs')),
                ('node', models.ForeignKey(help_text='The node that stores the results and logs.', on_delete=django.db.models.deletion.CASCADE, related_name='guest_outputs', to='node.node')),
                ('owner', models.ForeignKey(help_text='The other site whose deployment produced the results and logs.', on_delete=django.db.models.deletion.PROTECT, related_name='guest_outputs', to='capabilities.identity')),
            ],
            options={
                'constraints': [models.UniqueConstraint(fields=('node', 'deployment_id'), name='guest_output_once')],
            },
        ),
        migrations.AddField(
            model_name='invitation',
            name='admits_host',
            field=models.BooleanField(db_default=False, default=False, editable=False, help_text="Whether the invited machine becomes a host of this site, and so gets the site's keys."),
        ),
        migrations.AddField(
            model_name='nodeevent',
            name='code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies what happened, for programs. Events of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='nodeevent',
            name='fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the sentence, for programs.', null=True),
        ),
        migrations.AddField(
            model_name='peerevent',
            name='code',
            field=models.CharField(blank=True, editable=False, help_text='Identifies what happened, for programs. Events of releases before 0.6 have none.', max_length=64, null=True),
        ),
        migrations.AddField(
            model_name='peerevent',
            name='fields',
            field=models.JSONField(blank=True, editable=False, help_text='The names and figures in the sentence, for programs.', null=True),
        ),
    ]
