from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("capabilities", "0013_help_texts")]

    operations = [
        migrations.AlterModelOptions(name="token", options={"verbose_name_plural": "UCAN tokens"}),
    ]
