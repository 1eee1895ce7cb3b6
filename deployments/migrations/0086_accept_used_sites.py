"""Accepts, for each person, the sites where their work has run. Until now, only the dashboard asked for that."""

from typing import Any

from django.db import migrations

# Usage and volumes outlast a deleted deployment.
MODELS_WITH_SITES = (
    ("deployments", "Allocation", "deployment__owner"),
    ("deployments", "UsageHour", "owner"),
    ("node", "Volume", "owner"),
)


def accept_used_sites(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    accepted_sites = apps.get_model("deployments", "AcceptedSite").objects.using(alias)
    for app, model, owner in MODELS_WITH_SITES:
        rows = apps.get_model(app, model).objects.using(alias).exclude(node__site="")
        rows = rows.exclude(**{owner: None})  # a volume that was found on a lender may have no owner
        for person_id, site in list(rows.order_by().values_list(owner, "node__site").distinct()):
            accepted_sites.get_or_create(identity_id=person_id, site=site)


class Migration(migrations.Migration):
    dependencies = [("deployments", "0085_credentials_made_with")]

    operations = [migrations.RunPython(accept_used_sites, migrations.RunPython.noop)]
