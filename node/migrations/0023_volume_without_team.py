"""Drops the copied team. PostgreSQL alters no table in the transaction that has changed its rows."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("node", "0022_volume_last_allocation")]

    operations = [migrations.RemoveField(model_name="volume", name="team")]
