"""Marks the invitations that are for a host. Earlier releases began their note with that word."""

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def mark_host_invitations(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    invitations = apps.get_model("node", "Invitation").objects.using(schema_editor.connection.alias)
    # Only a machine's invitation counts: the note of a site's invitation is free text.
    host_ids = [
        row.pk
        for row in invitations
        if row.offers == ["/dms/node/workers/redeem"] and row.note.partition(" ")[0] == "host"
    ]
    invitations.filter(pk__in=host_ids).update(admits_host=True)


class Migration(migrations.Migration):
    dependencies = [("node", "0041_release_0_6")]

    operations = [migrations.RunPython(mark_host_invitations, migrations.RunPython.noop)]
