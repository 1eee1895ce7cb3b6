"""Gives each published address the deployment to which it leads. Without one, the publication ends."""

from typing import Any

from django.db import migrations


def find_deployments(apps: Any, schema_editor: Any) -> None:
    """Choose as the address did: the newest deployment of its name that has not ended, else the newest one."""
    deployments = apps.get_model("deployments", "Deployment").objects.filter(delete_wanted=False)
    for address in apps.get_model("deployments", "WebAddress").objects.exclude(access="login"):
        rows = deployments.filter(owner=address.owner_id, name=address.deployment_name).order_by("-created_at")
        rows = rows.filter(pk=address.only) if address.only else rows
        address.deployment = rows.exclude(status__in=("Completed", "Failed")).first() or rows.first()
        if address.deployment is None:
            address.access, address.link_digest, address.link_ends_at = "login", "", None
        else:
            address.published_by_id = address.owner_id
        address.save()


class Migration(migrations.Migration):
    dependencies = [("deployments", "0038_publication_of_a_deployment")]

    operations = [migrations.RunPython(find_deployments, migrations.RunPython.noop)]
