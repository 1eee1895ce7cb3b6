"""Name the digest of a job's last report."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deployments", "0050_current_in_indexes")]

    operations = [migrations.RenameField(model_name="job", old_name="told", new_name="digest")]
