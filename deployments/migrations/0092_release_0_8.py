"""Changes no table. The time at which it was applied tells `doctor` when a site has left release 0.7."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deployments", "0091_queue_reasons_without_names")]
