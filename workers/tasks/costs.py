"""Tasks about costs: the meter, and the contracts and statements that go to other sites."""

from __future__ import annotations

from celery import shared_task
from django.utils import timezone

from deployments.billing.cost.services.budgets import budgets_warn
from deployments.billing.cost.services.contracts import contracts_settle
from deployments.billing.cost.services.exchange import TELL, papers_tell, sites_to_tell
from deployments.billing.cost.services.meter import meters_check
from deployments.billing.cost.services.statements import statements_look
from deployments.billing.cost.services.volumes import volumes_meter
from node.models import Peer
from node.selectors import local_node
from node.wake import NETWORK_QUEUE
from workers.runner.reconciliation import guarded
from workers.runtime.alone import alone
from workers.runtime.pool import ASKS, send_once
from workers.tasks.peers import with_site


@shared_task
@alone
def look() -> None:
    """Meter volumes, draw up the statements that are due, watch budgets, and send what other sites lack."""
    for step in (volumes_meter, statements_look, contracts_settle, budgets_warn):
        with guarded("costs:", step.__name__):
            step(timezone.now())
    for did in sites_to_tell(timezone.now()):
        send_once(TELL, did, queue=NETWORK_QUEUE)


@shared_task(name=TELL)
@ASKS()
@alone
def tell(did: str) -> None:
    """Send a site the contracts and statements that have changed."""
    for peer in Peer.objects.filter(did=did):
        with_site(peer, papers_tell)


@shared_task
@alone
def meters() -> None:
    """Check the meters of what this node runs for other sites."""
    meters_check(local_node(), timezone.now())
