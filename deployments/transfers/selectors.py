"""Transfers that a person may see."""

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.models import Transfer


def transfers_visible_to(identity: Identity) -> QuerySet[Transfer]:
    """Return the transfers of this identity's own volumes, or all for an administrator."""
    rows = Transfer.objects.select_related("source__node", "target", "owner")
    if get_scoped_deployment_id(identity):
        return rows.none()
    return rows if can_see_all_deployments(identity) else rows.filter(owner=identity)
