"""Lists the volumes that earlier releases left on other sites, as far as their allocations still tell.

All people of a site had one volume of each name there. Where several used one, each gets a row that is disputed.
"""

import hashlib
from collections import defaultdict
from typing import Any

from django.db import migrations
from django.db.models import Q


def remember(apps: Any, schema_editor: Any) -> None:
    database = schema_editor.connection.alias
    allocations = apps.get_model("deployments", "Allocation").objects.using(database).exclude(node__site="")
    begun = allocations.filter(Q(started_at__isnull=False) | Q(attempt__gt=0) | Q(status="pending"))
    users: dict[tuple[Any, str], dict[int, tuple[str, str, Any]]] = defaultdict(dict)
    for row in begun.select_related("node", "owner").order_by("created_at").iterator():
        for item in row.spec.get("volume") or ():
            name = item.get("src") or ""
            if item.get("type") == "local" and name and "/" not in name:
                key = hashlib.sha256(f"{row.node.site}\0{row.owner.did}".encode()).hexdigest()[:16]
                users[row.node_id, name][row.owner_id] = (key, row.pk, row.started_at or row.created_at)
    volume = apps.get_model("node", "Volume")
    volume.objects.using(database).bulk_create(
        volume(
            node_id=node_id,
            owner_id=owner_id,
            folder=key,
            name=name,
            stored_as=name,
            disputed=len(owners) > 1,
            last_allocation=last,
            mounted_at=mounted_at,
        )
        for (node_id, name), owners in users.items()
        for owner_id, (key, last, mounted_at) in owners.items()
    )


def forget(apps: Any, schema_editor: Any) -> None:
    # On the way back, the model may still have columns of later migrations that the table has lost.
    schema_editor.execute(
        "DELETE FROM node_volume WHERE node_id IN (SELECT id FROM node_node WHERE site <> '')"
    )


class Migration(migrations.Migration):
    dependencies = [
        ("deployments", "0039_present_publications"),
        ("node", "0026_volumes_elsewhere"),
    ]

    operations = [migrations.RunPython(remember, forget)]
