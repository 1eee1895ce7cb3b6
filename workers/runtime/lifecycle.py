"""Start and stop of the worker that holds a node: it adopts the executions, watches them, and leaves them running."""

import logging
from functools import partial

from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import close_old_connections, connection

from capabilities.key import custody
from capabilities.key.rules import agent, keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.rules.refusal import Refusal
from deployments.remote.services.part_messages import release_abandoned_part_claims
from node.hosts.rules import read_boot_clock_s
from node.machines.services.hardware import (
    WORKER_STARTED,
    record_hardware_facts,
    record_node_event,
    record_usage_sample,
)
from node.models import Node
from node.statements import MachineOnline
from node.wake import enqueue_now, format_node_queue
from node.workers.rules import is_fenced
from node.workers.stopping import STOPPING
from workers.executors.base import Runtime
from workers.executors.registry import get_executors
from workers.runner import reconciliation
from workers.runner.health.runner import HEALTH_WAKEUP, HealthCheckRunner
from workers.runner.sync import get_node_runner
from workers.runtime import heartbeat
from workers.runtime.fencing import FENCE
from workers.runtime.key_agent import KeyHolder
from workers.runtime.leases import JobLeaseKeeper
from workers.runtime.threads import run_in_thread
from workers.tasks.execute import take_over

logger = logging.getLogger(__name__)


def _watch(executor: Runtime, node: Node) -> None:
    def ended(execution_id: str) -> None:
        get_node_runner(node.pk).record_exits([execution_id])
        get_node_runner(node.pk).wake()

    while not STOPPING.is_set():
        try:
            executor.watch(node.identity.did, ended, STOPPING)
        except Exception:
            logger.exception("watching the executor %s; trying again", executor.name)
        close_old_connections()
        STOPPING.wait(1.0)


def _check_health(node: Node) -> None:
    """Start the watches, which also report earlier ends, and then run the health checks.

    The executors take a moment to load, and the worker serves its queues meanwhile.
    """
    node_executors = get_executors(node.identity.did)
    for executor in node_executors.values():
        run_in_thread(f"watch-{executor.name}", partial(_watch, executor, node))
    HealthCheckRunner(node.pk, node_executors).run(STOPPING)


def _load_node_by_key() -> Node:
    did = encode_did_key(custody.load_own_key().public)
    node = Node.objects.select_related("identity").filter(identity__did=did).first()
    if node is None:
        raise Refusal(
            "not_found",
            f"the database has no node with the key of the home {settings.DMS_HOME.root}",
            hint="set DMS_HOME to the site's home; for a new site, run: python manage.py migrate",
        )
    return node


def load_own_node() -> Node:
    """Return the node whose key is in this home.

    A fenced node that cannot reach its site waits for it, and meanwhile applies the lease of the previous process.
    """
    try:
        return _load_node_by_key()
    except DatabaseFault:
        if not is_fenced():
            raise
    FENCE.restore_lease()
    while True:
        close_old_connections()
        FENCE.kill_expired(read_boot_clock_s())
        try:
            return _load_node_by_key()
        except DatabaseFault as error:
            logger.warning("the site cannot be reached: %s", error)
        STOPPING.wait(1.0)


def _start_key_agent() -> None:
    """Start the key agent, which signs for the commands of this site's user.

    If it does not start, the commands unlock the keystore themselves.
    """
    try:
        name = agent.compute_agent_key_name(
            keystore.read_keystore(custody.get_keystore_path()), custody.read_keystore_passphrase()
        )
        KeyHolder({name: custody.node_key()}).start(settings.DMS_HOME.get_socket_path(agent.SOCKET))
    except (OSError, Refusal) as error:
        logger.warning("the key agent did not start: %s", error)


def _measure_new_node(node: Node) -> None:
    """Measure a node at its first start, so that it can be onboarded as soon as its worker is ready.

    Later starts leave that to the task `take_over`, because a GPU driver can take seconds to answer.
    """
    if not node.hardware:
        with reconciliation.log_and_suppress("measuring", node.name):
            record_usage_sample(node)
            record_hardware_facts(node)


def prepare_node_takeover(node: Node) -> bool:
    """Drop the claims of the node's previous worker, while no new ones can exist, and send the first heartbeat.

    Return False if this worker must stop.
    """
    release_abandoned_part_claims()
    _start_key_agent()
    _measure_new_node(node)
    if is_fenced():
        FENCE.restore_lease()  # the first heartbeat may fail
    keep_running = heartbeat.send_heartbeat(node, starting=True)
    close_old_connections()
    return keep_running


def start_node_threads(node: Node) -> None:
    """Start the node's threads, and send the task that adopts the executions."""
    run_in_thread("heartbeat", partial(heartbeat.run_heartbeat_loop, node, STOPPING))
    run_in_thread("leases", partial(JobLeaseKeeper(node, get_node_runner(node.pk)).run, STOPPING))
    if connection.vendor == "postgresql" or is_fenced():
        run_in_thread("fence", partial(FENCE.run, STOPPING))
    run_in_thread("health", partial(_check_health, node))
    with reconciliation.log_and_suppress("noting the start of", node.name):
        record_node_event(node, WORKER_STARTED, MachineOnline())
    close_old_connections()
    enqueue_now(take_over.name, queue=format_node_queue(node.pk))


def shut_down_node(node: Node) -> None:
    """Leave the node after STOPPING was set. The executions continue, and the next worker adopts them.

    What is ready for the next deployment goes: a site that never starts again leaves nothing unused on its engine.
    """
    HEALTH_WAKEUP.event.set()
    heartbeat.record_clean_shutdown(node)
    with reconciliation.log_and_suppress("leaving", node.name):
        reconciliation.keep_spare_networks(node, wanted=False)
