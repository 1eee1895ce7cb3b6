from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deployments', '0092_release_0_8'),
    ]

    operations = [
        migrations.AlterField(
            model_name='deployment',
            name='first_checkpoints',
            field=models.JSONField(blank=True, editable=False, help_text='For a deployment that continues the work of another one: by allocation, the digest of the results to continue with.', null=True, verbose_name='initial checkpoints'),
        ),
    ]
