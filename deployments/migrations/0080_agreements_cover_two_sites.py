"""Limit each agreement to its two sites, and to the third sites that have already worked through it."""

from typing import Any

from django.db import migrations

CONTEXT = "dms"
WORK_PATHS = {"/dms/deployment", "/dms/deployment/request"}


def limit_agreements(apps: Any, schema_editor: Any) -> None:
    Anchor = apps.get_model("capabilities", "Anchor")
    database = schema_editor.connection.alias

    def select(app: str, model: str) -> Any:
        return apps.get_model(app, model).objects.using(database)

    site = select("capabilities", "Identity").filter(kind="node").order_by("pk").first()
    if site is None:
        return
    partners = set(select("node", "Peer").filter(via__in=("invited", "joined")).values_list("did", flat=True))
    anchors = select("capabilities", "Anchor").filter(context=CONTEXT)
    granted = list_agreement_anchors(anchors.filter(kind="require"), {(site.did, did) for did in partners})
    received = list_agreement_anchors(anchors.filter(kind="provide"), {(did, site.did) for did in partners})
    ended = set(anchors.filter(kind="ended").values_list("key", flat=True))
    charges = select("deployments", "Charge")

    borrowers = {row.key.split("#")[1] for row in granted if allows_work(row)}
    guests = {
        *select("deployments", "Job").values_list("site", flat=True),
        *charges.filter(given=True).values_list("site", flat=True).distinct(),
        *select("deployments", "UsageHour").values_list("owner__did", flat=True).distinct(),
    } & set(select("node", "Peer").values_list("did", flat=True))
    anchors.bulk_create(
        Anchor(context=CONTEXT, kind="admitted", key=f"{guest}#{partner}")
        for guest in guests - borrowers - ended
        for partner in borrowers
    )

    # A site that has itself worked at a third one needs to show its partners' tokens there.
    lenders = {
        *select("deployments", "Part").values_list("site", flat=True),
        *charges.filter(given=False).values_list("site", flat=True).distinct(),
    }
    is_guest_elsewhere = bool(lenders - ended - {row.key.split("#")[0] for row in received if allows_work(row)})
    limited = granted if is_guest_elsewhere else granted + received
    anchors.filter(pk__in=[row.pk for row in limited]).update(scope="pair")


def list_agreement_anchors(rows: Any, parties: set[tuple[str, str]]) -> list[Any]:
    """Return the anchors that an invitation has made, for these pairs of issuer and subject."""
    return [
        row
        for row in rows
        if tuple(row.key.split("#")[:2]) in parties
        and (row.token["dms"].get("depth"), row.token["dms"].get("topic")) == (1, ["/nunet"])
    ]


def allows_work(anchor: Any) -> bool:
    return not WORK_PATHS.isdisjoint(anchor.token["dms"]["cap"])


class Migration(migrations.Migration):
    dependencies = [
        ("capabilities", "0016_anchor_scopes"),
        ("deployments", "0079_remove_whole_parts"),
        ("node", "0044_shared_pools"),
    ]

    operations = [migrations.RunPython(limit_agreements, migrations.RunPython.noop)]
