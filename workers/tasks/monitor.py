"""Periodic tasks that measure this machine, and remove or report what has expired on the site. Safe to run twice."""

import logging
import time

from celery import shared_task
from django.conf import settings
from django.utils import timezone

from capabilities.audit.services import seal_pending_entries
from capabilities.retention import apply_retention_rules
from capabilities.rules.refusal import Refusal
from capabilities.token.services import claim_expiry_warnings
from deployments.engine.advance import deployment_advance, list_lost_node_deployments
from deployments.guests.services import enforce_guest_agreements
from deployments.machines.loss import record_lost_nodes
from deployments.networks.client_services import disconnect_stale_clients
from deployments.notices.alerts import (
    notify_of_offline_machines,
    notify_of_quota_use,
    notify_of_runtime_limits,
    notify_of_unhealthy_services,
)
from deployments.notices.events import list_events_to_notify, notify_of_timeline_event
from deployments.remote.selectors import list_sites_with_lost_parts
from deployments.results.retention import notify_of_full_store
from node.actors.nonces import purge_expired_nonces
from node.machines.rules.hardware import GpuUse
from node.machines.services import hardware, ledger
from node.notices import alarms
from node.selectors import local_node
from node.site.selectors import get_site_address
from node.statements import GrantExpiring
from workers.probes.certificates import fetch_certificate_validity, read_certificate_validity
from workers.runner.gpu_faults import GpuWatch
from workers.runner.reconciliation import kill_attempts_on_lost_gpus, log_and_suppress
from workers.runtime.task_locks import run_exclusively

logger = logging.getLogger(__name__)
GPU_WATCH = GpuWatch()


@shared_task(name="workers.tasks.monitor.sample")
@run_exclusively
def sample_hardware() -> None:
    """Measure the hardware of this worker's machine and its use, and look for faulty GPUs."""
    try:
        node = local_node()
    except Refusal:
        return  # the site is being prepared; the next turn finds the node
    uses = map(GpuUse.parse, hardware.record_usage_sample(node).gpus)
    hardware.record_hardware_facts(node)
    if lost := GPU_WATCH.review(node, uses):
        kill_attempts_on_lost_gpus(node, lost)


@shared_task
@run_exclusively
def expire_commitments() -> None:
    """Release the commits that have expired, and stop the work of guest accounts whose agreements have."""
    gone = ledger.delete_expired_reservations(timezone.now())
    if gone:
        logger.info("%d commits have expired", gone)
    enforce_guest_agreements(timezone.now())


@shared_task(name="workers.tasks.monitor.nodes")
@run_exclusively
def detect_lost_nodes() -> None:
    """Find the nodes that are lost, and advance the deployments that must redeploy because of them."""
    for node in record_lost_nodes(timezone.now()):
        logger.warning("the node %s is lost", node)
    for deployment_id in list_lost_node_deployments(timezone.now()):
        with log_and_suppress("advancing", deployment_id):
            deployment_advance(deployment_id)


@shared_task
@run_exclusively
def seal_audit() -> None:
    """Seal the entries that were written to the audit log since the last seal."""
    seal_pending_entries()


@shared_task(name="workers.tasks.monitor.grants")
@run_exclusively
def warn_of_expiring_grants() -> None:
    """Announce on the node's timeline each grant that expires soon, once, and tell the operators."""
    node = local_node()
    for row in claim_expiry_warnings():
        event = GrantExpiring(str(row.owner), row.expires_at, token_id=str(row.pk))
        hardware.record_node_event(node, "grant", event, token=row.pk)
    alarms.notify_expiring_grants(timezone.now())


@shared_task(name="workers.tasks.monitor.certificates")
@run_exclusively
def warn_of_expiring_certificates() -> None:
    """Tell the operators of a certificate of this site that ends soon."""
    now = timezone.now()
    own = (
        read_certificate_validity(settings.DMS_HOME.path("tls", "certificate.pem"))
        if settings.DMS_TLS_SELF
        else None
    )
    if own:
        remedy = "Delete the folder tls in the site's home and restart the site. It then makes a new one."
        alarms.notify_if_certificate_expiring("this site", own, remedy, now)
    address = get_site_address()
    if (shown := fetch_certificate_validity(address)) and shown != own:
        alarms.notify_if_certificate_expiring(
            address, shown, "Find out why the proxy before the site does not renew it.", now
        )


@shared_task(name="workers.tasks.monitor.news")
@run_exclusively
def notify_of_deployment_events() -> None:
    """Tell owners what has happened to their deployments while they did not look."""
    for line in list_events_to_notify(timezone.now()):
        with log_and_suppress("telling of the timeline's line", str(line)):
            notify_of_timeline_event(line)


@shared_task(name="workers.tasks.monitor.troubles")
@run_exclusively
def notify_of_problems() -> None:
    """Tell operators of lost nodes and sites and of firewalls, and people of limits that are nearly reached."""
    now = timezone.now()
    awaited = notify_of_offline_machines(now)
    alarms.notify_lost_nodes(now, awaited=awaited)
    alarms.notify_if_site_late()
    alarms.notify_failed_firewalls()
    alarms.notify_lost_sites(now, with_lost_work=list_sites_with_lost_parts(), awaited=awaited)
    notify_of_unhealthy_services(now)
    notify_of_runtime_limits(now)
    notify_of_quota_use(now)
    notify_of_full_store()


@shared_task(name="workers.tasks.monitor.clients")
@run_exclusively
def expire_network_clients() -> None:
    """Take computers out of private networks when their time or the right of their person has ended."""
    disconnect_stale_clients(timezone.now())


@shared_task(name="workers.tasks.monitor.retention")
@run_exclusively
def delete_expired_rows() -> None:
    """Delete the expired rows of every table."""
    apply_retention_rules(timezone.now())


@shared_task
@run_exclusively
def purge_nonces() -> None:
    """Delete the nonces of expired envelopes."""
    purge_expired_nonces(time.time_ns())
