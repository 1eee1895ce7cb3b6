import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0080_agreements_cover_two_sites'),
    ]

    operations = [
        migrations.RenameModel('ResultsCopy', 'ResultsVersion'),
        migrations.AlterModelOptions(
            name='resultsversion',
            options={'ordering': ['-attempt', '-is_final', '-taken_at', '-pk']},
        ),
        migrations.AddField(
            model_name='resultsversion',
            name='fetched_at',
            field=models.DateTimeField(blank=True, help_text='When all files had been downloaded. Empty while nobody has them all.', null=True),
        ),
        migrations.AddField(
            model_name='resultsversion',
            name='is_final',
            field=models.BooleanField(default=False, help_text='The attempt had ended. Otherwise this is a copy from while the job ran.', verbose_name='final'),
        ),
        migrations.AddField(
            model_name='resultsversion',
            name='omissions',
            field=models.JSONField(default=list, help_text='The missing parts of the results, each with a kind, a path and a sentence.'),
        ),
        migrations.AddField(
            model_name='resultsversion',
            name='paths',
            field=models.JSONField(default=list, help_text='The entries under "results" in the ensemble file.'),
        ),
        migrations.AlterField(
            model_name='resultsversion',
            name='allocation',
            field=models.ForeignKey(help_text='The allocation that wrote the results.', on_delete=django.db.models.deletion.CASCADE, related_name='results_versions', to='deployments.allocation'),
        ),
        migrations.AlterField(
            model_name='resultsversion',
            name='attempt',
            field=models.PositiveIntegerField(help_text='The number of the attempt that wrote the results.'),
        ),
        migrations.AlterField(
            model_name='resultsversion',
            name='digest',
            field=models.CharField(blank=True, help_text='The digest of the bundle with the files. Empty if none are stored.', max_length=64),
        ),
        migrations.AlterField(
            model_name='resultsversion',
            name='places',
            field=models.JSONField(default=list, help_text='The absolute path in the container for each of the paths. Empty where the job wrote nothing.', verbose_name='container paths'),
        ),
        migrations.AlterField(
            model_name='resultsversion',
            name='size_bytes',
            field=models.BigIntegerField(help_text='The total size of the files, in bytes.', verbose_name='size'),
        ),
        migrations.AddConstraint(
            model_name='resultsversion',
            constraint=models.UniqueConstraint(condition=models.Q(('is_final', True)), fields=('allocation', 'attempt'), name='one_final_results_version_per_attempt'),
        ),
    ]
