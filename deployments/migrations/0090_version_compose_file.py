from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0089_index_reason_codes'),
    ]

    operations = [
        migrations.AddField(
            model_name='version',
            name='compose_file',
            field=models.TextField(blank=True, editable=False, help_text='The compose file from which the YAML file was translated.', null=True),
        ),
    ]
