"""A missing groups claim now always means that the person is in no group."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("node", "0044_shared_pools")]

    operations = [migrations.RemoveField(model_name="sitesettings", name="login_omits_empty_groups")]
