"""Periodic tasks that measure this machine, and remove or report what has expired on the site. Safe to run twice."""

from __future__ import annotations

import logging
import time

from celery import shared_task
from django.utils import timezone

from capabilities.audit.services import seal_next
from capabilities.retention import sweep
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.token.services import warn
from deployments.engine.advance import deployment_advance
from deployments.engine.due import on_lost_nodes
from deployments.nodes.services.loss import note_lost_nodes
from deployments.subnet.clients.services import clients_review
from node.actors.nonces import purge
from node.machine.services import hardware, ledger
from node.selectors import local_node
from workers.allocation.reconciliation import guarded
from workers.runtime.alone import alone

logger = logging.getLogger(__name__)


@shared_task
@alone
def sample() -> None:
    """Measure the hardware of this worker's machine, and its use."""
    try:
        node = local_node()
    except Refusal:
        return  # the site is being prepared; the next turn finds the node
    hardware.record_facts(node)
    hardware.record_sample(node)


@shared_task
@alone
def expire_commitments() -> None:
    """Release the commits that have expired."""
    gone = ledger.expire(timezone.now())
    if gone:
        logger.info("%d commits have expired", gone)


@shared_task
@alone
def nodes() -> None:
    """Find the nodes that are lost, and advance the deployments that must redeploy because of them."""
    for node in note_lost_nodes(timezone.now()):
        logger.warning("the node %s is lost", node)
    for deployment_id in on_lost_nodes(timezone.now()):
        with guarded("advancing", deployment_id):
            deployment_advance(deployment_id)


@shared_task
@alone
def seal_audit() -> None:
    """Seal the entries that were written to the audit log since the last seal."""
    seal_next()


@shared_task
@alone
def grants() -> None:
    """Announce on the node's timeline each grant that expires soon, once."""
    node = local_node()
    for row in warn():
        text = f"a grant to {row.owner} expires on {row.expires_at:%Y-%m-%d}; renew it with {DMS} cap renew {row.pk}"
        hardware.node_event(node, "grant", text, token=row.pk)


@shared_task
@alone
def clients() -> None:
    """Take computers out of private networks when their time or the right of their person has ended."""
    clients_review(timezone.now())


@shared_task
@alone
def retention() -> None:
    """Delete the expired rows of every table."""
    sweep(timezone.now())


@shared_task
@alone
def purge_nonces() -> None:
    """Delete the nonces of expired envelopes."""
    purge(time.time_ns())
