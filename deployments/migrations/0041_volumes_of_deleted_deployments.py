"""Disputes a volume on another site if somebody else ran the same deployment there, and has deleted it since.

A tombstone names no volumes. Two people who took one template with its defaults have the same names, though.
"""

import hashlib
from typing import Any

from django.db import migrations


def dispute(apps: Any, schema_editor: Any) -> None:
    database = schema_editor.connection.alias
    volumes = apps.get_model("node", "Volume").objects.using(database)
    allocations = apps.get_model("deployments", "Allocation").objects.using(database)
    tombstones = apps.get_model("deployments", "AllocationTombstone").objects.using(database)
    identities = apps.get_model("capabilities", "Identity").objects.using(database)
    for row in list(volumes.exclude(node__site="").select_related("node")):
        last = allocations.filter(pk=row.last_allocation).select_related("deployment").first()
        if last is None or row.stored_as != row.name:
            continue
        alike = tombstones.filter(
            node_name=row.node.name,
            deployment_name=last.deployment.name,
            name=f"{last.ensemble_node}.{last.name}",
        )
        for person in identities.filter(did__in=alike.values("owner_did")).exclude(pk=row.owner_id):
            key = hashlib.sha256(f"{row.node.site}\0{person.did}".encode()).hexdigest()[:16]
            values = {"owner": person, "stored_as": row.stored_as, "mounted_at": row.mounted_at}
            volumes.get_or_create(node=row.node, folder=key, name=row.name, defaults=values)
            volumes.filter(node=row.node, stored_as=row.stored_as).update(disputed=True)


class Migration(migrations.Migration):
    dependencies = [("deployments", "0040_volumes_on_other_sites")]

    operations = [migrations.RunPython(dispute, migrations.RunPython.noop)]
