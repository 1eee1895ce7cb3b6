"""Transfers that a person may see."""

from __future__ import annotations

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.services import bound_to, sees_all
from deployments.models import Transfer


def transfers_visible_to(identity: Identity) -> QuerySet[Transfer]:
    """Return the transfers of this identity's own volumes, or all for an administrator."""
    rows = Transfer.objects.select_related("source__node", "target", "owner")
    if bound_to(identity):
        return rows.none()
    return rows if sees_all(identity) else rows.filter(owner=identity)
