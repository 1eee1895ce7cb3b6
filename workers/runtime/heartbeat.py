"""The heartbeat of a node's worker, and its stop when the site runs another release.

While a worker node was unreachable, the site may have redeployed its work. The worker therefore removes executions that
no row wants before its first heartbeat. It does so again when the heartbeat shows that the node had been lost, because
the site may have redeployed more in between.
"""

import logging
import os
import signal
import threading
from pathlib import Path

from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import close_old_connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import is_same_version
from deployments.machines import loss
from deployments.machines.loss import handle_node_heartbeat
from node.hosts.rules import read_boot_clock_s
from node.models import Node
from node.outside import OUTSIDE
from node.selectors import host_node
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.delay import record_worker_pulse
from node.workers.rules import is_fenced, is_on_worker_node
from node.workers.services import mark_node_offline
from workers.runner import reconciliation
from workers.runtime import fencing

logger = logging.getLogger(__name__)
COMPARE = "workers.tasks.execute.compare"
RELEASE_VARIABLE, REFUSED_VARIABLE = "DMS_RELEASE", "DMS_REFUSED_FILE"


def describe_release_mismatch(node: Node) -> str:
    """Return the reason to stop when the site runs another release than this machine, else an empty text."""
    own = os.environ.get(RELEASE_VARIABLE, "")
    site_release = host_node().release if is_on_worker_node() else own
    if is_same_version(own, site_release):
        return ""
    return f"the site runs release {site_release or 'unknown'}, this machine has {own or 'unknown'}"


def send_heartbeat(node: Node, *, starting: bool = False) -> bool:
    """Send one heartbeat. Return False when this worker must stop, and write the reason for its supervisor."""
    try:
        if reason := describe_release_mismatch(node):
            logger.error("%s: stopping", reason)
            if not starting:
                # Do this first, because the supervisor ends this process as soon as it reads the reason.
                _leave(node)
            if file := os.environ.get(REFUSED_VARIABLE):
                Path(file).write_text(reason)
            return False
        _record_alive(node, starting=starting)
        record_worker_pulse(settings.DMS_HOME.path("run"))
        if is_on_worker_node():
            OUTSIDE.leader_follow()
    except (DatabaseFault, Refusal) as error:
        logger.warning("the heartbeat failed: %s", error)
    return True


def _record_alive(node: Node, *, starting: bool) -> None:
    if not is_fenced():
        handle_node_heartbeat(node, timezone.now(), starting=starting)
        return
    if starting or Node.objects.filter(pk=node.pk).exclude(lost_at=None).exists():
        reconciliation.remove_orphaned_executions(node)
    staying = loss.list_unfenced_instances(node)
    at = read_boot_clock_s()
    was_lost = handle_node_heartbeat(node, timezone.now(), starting=starting)
    fencing.FENCE.record_heartbeat(node.identity.did, at, staying)
    if was_lost:
        reconciliation.remove_orphaned_executions(node)
        # Another thread notes which executions have ended meanwhile, so that the next heartbeat does not wait.
        enqueue_on_commit(COMPARE, queue=format_node_queue(node.pk))


def run_heartbeat_loop(node: Node, stop: threading.Event) -> None:
    """Send heartbeats until the worker stops."""
    while not stop.wait(NUMBERS.node_beat_s):
        keep_running = send_heartbeat(node)
        close_old_connections()
        if not keep_running:
            os.kill(os.getpid(), signal.SIGTERM)
            return


def record_clean_shutdown(node: Node) -> None:
    """Store that this worker stops on request, so that the node does not count as lost."""
    _leave(node)
    close_old_connections()


def _leave(node: Node) -> None:
    try:
        mark_node_offline(node, timezone.now())
        # The work of a node that stops on request is not redeployed, so its executions may continue without limit.
        fencing.FENCE.clear_lease()
        if is_on_worker_node():
            loss.wake_deployments_on_node(node)
    except DatabaseFault as error:
        logger.warning("the stop of this worker could not be stored: %s", error)
