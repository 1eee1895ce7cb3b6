"""Turn the parts that were committed as a whole, at sites before 0.3, into ordinary ones.

Their jobs know no generation. A new one makes this site send the wanted part, from which the provider continues.
"""

from django.db import migrations
from django.db.models import F
from typing import Any


def resend_whole_parts(apps: Any, schema_editor: Any) -> None:
    parts = apps.get_model("deployments", "Part").objects.using(schema_editor.connection.alias)
    parts.filter(whole=True).exclude(state="ended").update(generation=F("generation") + 1)
    # The provider has refused the start. Its answer to the wanted part says what has become of the instances.
    parts.filter(state="refused").update(state="allocating")


class Migration(migrations.Migration):
    dependencies = [("deployments", "0077_late_sites_not_null")]

    operations = [migrations.RunPython(resend_whole_parts, migrations.RunPython.noop)]
