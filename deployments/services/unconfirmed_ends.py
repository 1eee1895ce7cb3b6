"""Ends that were requested but not confirmed, because the site or node could not be reached.

Such a site or node may still run allocations. The deployment ends without waiting for ever, but its outcome is
`unconfirmed` until the site or node confirms the end.
"""

from typing import Final

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.rules.statements import Statement
from deployments.models import LOCK_ORDER, Allocation, Deployment
from deployments.rules import outcomes
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.rules.outcomes import Outcome
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.status import StopConfirmed
from node.models import Node
from node.peers.selectors.names import get_site_name

CONFIRMED: Final = StopConfirmed()


def list_unconfirmed_instances(deployment: Deployment) -> QuerySet[Allocation]:
    """Return the allocations that may still run although the deployment has ended."""
    return deployment.instances.filter(reason=Cause.UNCONFIRMED)


def list_unreached_hosts(deployment: Deployment) -> list[str]:
    """Return the names of the sites and of this site's nodes that could not be told yet to stop their part."""
    rows = (
        list_unconfirmed_instances(deployment).order_by().values_list("node__site", "node__name").distinct()
    )
    return sorted({get_site_name(site) if site else name for site, name in rows})


def confirm_instance_ends(rows: QuerySet[Allocation], event: Statement = CONFIRMED) -> None:
    """Mark these allocations as stopped if their end was unconfirmed, and update the outcomes of their deployments.

    The caller must have begun a transaction.
    """
    unconfirmed = rows.filter(reason=Cause.UNCONFIRMED)
    deployments = Deployment.objects.filter(pk__in=unconfirmed.values("deployment_id")).order_by(*LOCK_ORDER)
    # Without the lock, two nodes that return together would each leave the outcome to the other.
    keys = list(deployments.select_for_update(no_key=True).values_list("pk", flat=True))
    unconfirmed.filter(deployment__in=keys).update(
        reason=Cause.STOPPED, detail="stopped", ended_at=timezone.now()
    )
    for key in keys:
        finalize_outcome(key, event)


def confirm_ends_on_node(node: Node, event: Statement = CONFIRMED) -> None:
    """Confirm the ends on a node that is given up, or back: its worker first removes what should not run."""
    with transaction.atomic():
        confirm_instance_ends(Allocation.objects.filter(node=node), event)


def finalize_outcome(deployment_id: str, event: Statement = CONFIRMED) -> None:
    """Set the final outcome of a deployment once all its ends are known, and write `event` into its timeline."""
    row = Deployment.objects.get(pk=deployment_id)
    if row.outcome != Outcome.UNCONFIRMED or list_unconfirmed_instances(row).exists():
        return
    row.outcome = outcomes.derive_outcome(
        row.status, stopped=True, ran=row.running_at is not None, unconfirmed=False
    )
    Deployment.objects.filter(pk=row.pk).update(outcome=row.outcome)
    record_timeline_event(row, EventKind.SHUTDOWN, event)
    broadcast_deployment_change(row)
