"""Adds versions, the wishes of instances and the generations of parts. The next migration fills them."""

import uuid

import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deployments", "0046_weight")]

    operations = [
        migrations.RenameModel("Share", "Part"),
        migrations.RenameField("allocation", "restart_why", "desired_why"),
        migrations.CreateModel(
            name='Version',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('number', models.PositiveIntegerField(help_text='Counts from 1 within its deployment.')),
                ('author', models.CharField(blank=True, help_text='DID of who asked for it.', max_length=160)),
                ('created_at', models.DateTimeField(default=django.utils.timezone.now, editable=False)),
                ('source', models.TextField(blank=True, help_text='The YAML as submitted.')),
                ('ensemble', models.JSONField(help_text='The parsed ensemble (V1), with the digests of its files.')),
            ],
        ),
        migrations.RemoveConstraint(
            model_name='part',
            name='share_once_an_epoch',
        ),
        migrations.AddField(
            model_name='allocation',
            name='current',
            field=models.BooleanField(default=True, help_text='The id of the allocation means this instance.'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='desired',
            field=models.CharField(choices=[('hold', 'hold'), ('standby', 'standby'), ('run', 'run'), ('stop', 'stop'), ('retire', 'retire')], default='run', max_length=7),
        ),
        migrations.AddField(
            model_name='allocation',
            name='desired_attempt',
            field=models.PositiveIntegerField(default=0, help_text='Above `attempt`: it is to start again.'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='generation',
            field=models.BigIntegerField(default=0, help_text='That of its part when its wish last changed.'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='host',
            field=models.CharField(blank=True, help_text='Where another site has its public ports.', max_length=255),
        ),
        migrations.AddField(
            model_name='allocation',
            name='leased',
            field=models.BooleanField(default=False, help_text='Its site ends it without word of the orchestrator.'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='prepared_at',
            field=models.DateTimeField(blank=True, editable=False, help_text='Since then it has its image, files and secrets.', null=True),
        ),
        migrations.AddField(
            model_name='allocation',
            name='replaces',
            field=models.ForeignKey(blank=True, null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='deployments.allocation'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='round',
            field=models.PositiveIntegerField(default=0, help_text='The bidding round that placed it. With its name, that names it on every site.'),
        ),
        migrations.AddField(
            model_name='deployment',
            name='desired',
            field=models.CharField(choices=[('run', 'run'), ('stop', 'stop')], default='run', max_length=4),
        ),
        migrations.AddField(
            model_name='deployment',
            name='failure',
            field=models.TextField(blank=True, help_text='Why it ends as Failed once everything is stopped.'),
        ),
        migrations.AddField(
            model_name='deployment',
            name='unreconciled',
            field=models.BooleanField(default=False, editable=False, help_text='Another site has reported what the engine has not seen yet.'),
        ),
        migrations.AddField(
            model_name='job',
            name='generation',
            field=models.BigIntegerField(default=0, help_text="Of the wanted part; 0 if the orchestrator's release sends none."),
        ),
        migrations.AddField(
            model_name='part',
            name='generation',
            field=models.BigIntegerField(default=0, help_text='Counts the changes of what is wanted.'),
        ),
        migrations.AddField(
            model_name='part',
            name='observed_generation',
            field=models.BigIntegerField(default=0, help_text='The generation that the site has reached.'),
        ),
        migrations.AddField(
            model_name='part',
            name='refused_at',
            field=models.DateTimeField(blank=True, help_text='When it last did not keep a bid.', null=True),
        ),
        migrations.AddField(
            model_name='part',
            name='whole',
            field=models.BooleanField(default=False, help_text='The site runs a release that cannot change a part.'),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='deployment',
            field=models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, related_name='instances', related_query_name='allocations', to='deployments.deployment'),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='desired_why',
            field=models.CharField(blank=True, help_text='Why it is to stop or to start again.', max_length=120),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='execution_id',
            field=models.CharField(blank=True, help_text="The executor's name of the attempt; empty before the first.", max_length=80),
        ),
        migrations.AlterField(
            model_name='allocation',
            name='id',
            field=models.CharField(help_text='<deployment>_<node>.<allocation>; that of a later instance ends with ~<round>.', max_length=255, primary_key=True, serialize=False),
        ),
        migrations.AlterField(
            model_name='deployment',
            name='predecessors',
            field=models.JSONField(blank=True, default=list, editable=False, help_text='Ids of the deployments that it replaces. What they hold counts as its room, until they have ended.'),
        ),
        migrations.AlterField(
            model_name='job',
            name='lease_s',
            field=models.FloatField(default=0.0, help_text='So long without its orchestrator its leased instances end; 0: never.'),
        ),
        migrations.AlterField(
            model_name='part',
            name='deployment',
            field=models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, related_name='parts', to='deployments.deployment'),
        ),
        migrations.AlterField(
            model_name='part',
            name='epoch',
            field=models.PositiveIntegerField(help_text="The bidding round in which the site's job began."),
        ),
        migrations.AddField(
            model_name='version',
            name='deployment',
            field=models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, related_name='versions', to='deployments.deployment'),
        ),
        migrations.AddField(
            model_name='allocation',
            name='version',
            field=models.ForeignKey(null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='deployments.version'),
        ),
        migrations.AddField(
            model_name='deployment',
            name='version',
            field=models.ForeignKey(editable=False, help_text='The version that is wanted.', null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='deployments.version'),
        ),
        migrations.AddConstraint(
            model_name='version',
            constraint=models.UniqueConstraint(fields=('deployment', 'number'), name='version_number_once'),
        ),
    ]
