from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("node", "0043_idempotent_requests")]

    operations = [
        migrations.AlterModelOptions(name="portreservation", options={"verbose_name_plural": "ports"})
    ]
