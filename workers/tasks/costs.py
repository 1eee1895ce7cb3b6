"""Tasks about costs: the meter, and the contracts and statements that go to other sites."""

from celery import shared_task
from django.utils import timezone

from deployments.costs.services.budgets import send_budget_warnings
from deployments.costs.services.contracts import (
    DELIVER_TASK,
    deliver_signed_documents,
    list_sites_awaiting_delivery,
    settle_contracts,
)
from deployments.costs.services.meter import meter_volumes, reconcile_meters
from deployments.costs.services.statements import issue_due_statements
from node.models import Peer
from node.selectors import local_node
from node.wake import NETWORK_QUEUE
from workers.runner.reconciliation import log_and_suppress
from workers.runtime.pool import PEER_REQUESTS, send_once
from workers.runtime.task_locks import run_exclusively
from workers.tasks.peers import try_with_peer


@shared_task(name="workers.tasks.costs.look")
@run_exclusively
def sweep_costs() -> None:
    """Meter volumes, draw up the statements that are due, watch budgets, and send what other sites lack."""
    for step in (meter_volumes, issue_due_statements, settle_contracts, send_budget_warnings):
        with log_and_suppress("costs:", step.__name__):
            step(timezone.now())
    for did in list_sites_awaiting_delivery(timezone.now()):
        send_once(DELIVER_TASK, did, queue=NETWORK_QUEUE)


@shared_task(name=DELIVER_TASK)
@PEER_REQUESTS()
@run_exclusively
def deliver_cost_documents(did: str) -> None:
    """Send a site the contracts and statements that have changed."""
    for peer in Peer.objects.filter(did=did):
        try_with_peer(peer, deliver_signed_documents)


@shared_task(name="workers.tasks.costs.meters")
@run_exclusively
def check_meters() -> None:
    """Check the meters of what this node runs for other sites."""
    reconcile_meters(local_node(), timezone.now())
