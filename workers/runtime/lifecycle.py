"""Start and stop of a node's worker: it adopts the node's executions, watches them, and leaves them running."""

from __future__ import annotations

import functools
import logging
import os
import threading
from collections.abc import Callable
from typing import Any

from celery.signals import worker_init, worker_ready, worker_shutting_down
from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import close_old_connections

from capabilities.key import custody
from capabilities.key.rules import agent, keystore
from capabilities.rules.refusal import Refusal
from deployments.allocation.services.lifecycle import drop_leases
from deployments.models import Allocation
from node.logger import services as logger_settings
from node.machine.services.hardware import WORKER_STARTED, node_event, record_facts, record_sample
from node.models import Node
from node.selectors import local_node
from node.workers.rules import on_worker_node
from workers.allocation import reconciliation
from workers.allocation import services as run
from workers.executors.base import Executor
from workers.executors.registry import executors
from workers.executors.services import record_executors
from workers.health.runner import ALARM, Runner
from workers.runtime import heartbeat
from workers.runtime.fencing import FENCE, now_s
from workers.runtime.key_agent import KeyHolder
from workers.runtime.threads import ENDS
from workers.tasks.execute import start_in_thread, stop_in_thread

logger = logging.getLogger(__name__)
# The network worker serves no node, so it does not start or watch executions and does not end leases.
OF_A_NODE = os.environ.get("DMS_PROCESS") != "network"
STOP = threading.Event()


def _collect(execution_id: str) -> None:
    """Store what an execution has left, in its owner's part of the threads: long logs must not delay other ends."""
    owner = Allocation.objects.filter(execution_id=execution_id).values_list("owner_id").first()
    ENDS.take(("collect", execution_id), functools.partial(run.collect, execution_id), owner or ())


def _watch(executor: Executor, node_did: str) -> None:
    def ended(execution_id: str) -> None:
        ENDS.take(("ended", execution_id), functools.partial(_collect, execution_id))

    while not STOP.is_set():
        try:
            executor.watch(node_did, ended, STOP)
        except Exception:
            logger.exception("watching the executor %s; trying again", executor.name)
        close_old_connections()
        STOP.wait(1.0)


def _take_over() -> None:
    node = local_node()
    # Start the watches first, so that no error below prevents them. They also report earlier ends.
    for executor in executors(node.identity.did).values():
        name = f"watch-{executor.name}"
        threading.Thread(target=_watch, args=(executor, node.identity.did), name=name, daemon=True).start()
    checks = Runner(node.pk, executors(node.identity.did))
    threading.Thread(target=checks.run, args=(STOP,), name="health", daemon=True).start()
    steps: dict[str, Callable[[], object]] = {
        "event": lambda: node_event(node, WORKER_STARTED, "worker started"),
        "executors": lambda: record_executors(node),
        "facts": lambda: record_facts(node),
        "sample": lambda: record_sample(node),
        "waiting work": lambda: reconciliation.take_up(node, start=start_in_thread, stop=stop_in_thread),
        "executions": lambda: reconciliation.compare(node),
    }
    for what, step in steps.items():
        with reconciliation.guarded("taking over", what):
            step()
    close_old_connections()


def _own_node() -> Node:
    """Return this machine's node.

    A worker node that cannot reach its site waits for it, and meanwhile applies the lease of the previous process.
    """
    try:
        return local_node()
    except DatabaseFault:
        if not on_worker_node():
            raise
    FENCE.remember()
    while True:
        close_old_connections()
        FENCE.turn(now_s())
        try:
            return local_node()
        except DatabaseFault as fault:
            logger.warning("the site cannot be reached: %s", fault)
        STOP.wait(1.0)


def _hold_keys() -> None:
    """Start the key agent, which signs for the commands of this site's user.

    If it does not start, the commands unlock the keystore themselves.
    """
    try:
        name = agent.name_of(keystore.read(custody.key_path()), custody.passphrase())
        KeyHolder({name: custody.node_key()}).start(settings.DMS_HOME.socket(agent.SOCKET))
    except (OSError, Refusal) as fault:
        logger.warning("the key agent did not start: %s", fault)


@worker_init.connect
def forget_claims(**_: Any) -> None:
    """Drop the claims of the previous worker process, while no new ones can exist, and send the first heartbeat."""
    if not OF_A_NODE:
        return
    node = _own_node()
    drop_leases(node.pk)
    _hold_keys()
    goes_on = heartbeat.beat_once(node, starting=True)
    close_old_connections()
    if not goes_on:
        raise SystemExit(1)


@worker_ready.connect
def begin(**_: Any) -> None:
    """Adopt this node's executions in a separate thread, so that the worker serves its queues at once."""
    logger_settings.start()
    if not OF_A_NODE:
        return
    threading.Thread(target=heartbeat.beat, args=(local_node(), STOP), name="presence", daemon=True).start()
    if on_worker_node():
        threading.Thread(target=FENCE.run, args=(STOP,), name="fence", daemon=True).start()
    threading.Thread(target=_take_over, name="take-over", daemon=True).start()


@worker_shutting_down.connect
def end(**_: Any) -> None:
    """Stop the watches. The executions continue, and the next worker adopts them.

    What is ready for the next deployment goes: a site that never starts again leaves nothing unused on its engine.
    """
    STOP.set()
    if not OF_A_NODE:
        return
    ALARM.event.set()
    node = local_node()
    heartbeat.say_goodbye(node)
    reconciliation.stand_by(node, wanted=False)
