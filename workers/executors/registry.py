"""The executors of a node. Each process creates and imports them at their first use."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable

from django.conf import settings

from node.logger.rules.spans import trace_methods
from workers.executors.base import Availability, Executor

logger = logging.getLogger(__name__)

BIND_VARIABLE = "DMS_PORTS_BIND"
BIND_DEFAULT = ""  # the engine then uses all IPv4 and IPv6 addresses, or those that its owner has set

# Slow calls for a deployment. Each is a span of its trace.
TRACED = ("prepare_deployment", "start", "stop", "remove", "remove_deployment")
_lock = threading.Lock()
_made: dict[tuple[int, str], dict[str, Executor]] = {}


def _docker(node_did: str) -> Executor:
    from workers.executors.docker.executor import DockerExecutor

    bind_address = os.environ.get(BIND_VARIABLE) or BIND_DEFAULT
    return DockerExecutor(node_did, settings.DMS_HOME.root, bind_address=bind_address)


def _process(node_did: str) -> Executor:
    from workers.executors.process import ProcessExecutor

    return ProcessExecutor(node_did, settings.DMS_HOME.root)


def _vm(node_did: str) -> Executor:
    from workers.executors.docker.engine import missing
    from workers.executors.vm import VmExecutor
    from workers.executors.vm.alone import SandboxedVmExecutor, has_guests

    # After somebody has installed Docker, guests in sandboxes still need their executor until they have ended.
    if missing() or has_guests(settings.DMS_HOME.root):
        return SandboxedVmExecutor(node_did, settings.DMS_HOME.root)
    bind_address = os.environ.get(BIND_VARIABLE) or BIND_DEFAULT
    return VmExecutor(node_did, settings.DMS_HOME.root, bind_address=bind_address)


def _null(node_did: str) -> Executor:
    from workers.executors.null import NullExecutor

    return NullExecutor(node_did, settings.DMS_HOME.root)


MAKERS: dict[str, Callable[[str], Executor]] = {"docker": _docker, "process": _process, "vm": _vm}
if os.environ.get("DMS_NULL_EXECUTOR") == "1":  # only for tests and measurements
    MAKERS["null"] = _null


def executors(node_did: str) -> dict[str, Executor]:
    """Return the node's executors by name, whether they can be used now or not.

    A forked child creates its own, because processes cannot share connections.
    """
    key = (os.getpid(), node_did)
    with _lock:
        if key not in _made:
            _made[key] = {
                name: trace_methods(make(node_did), f"executor.{name}", *TRACED)
                for name, make in MAKERS.items()
            }
        return _made[key]


def container_name(executor: str, node_did: str, execution_id: str) -> str:
    """Return the name of an execution on the executor's engine, or the execution's id without an engine."""
    if executor not in ("docker", "vm"):
        return execution_id
    from workers.executors.docker.rules.container import container_name as name

    return name(node_did, execution_id)


def availability_report(node_did: str = "") -> dict[str, Availability]:
    """Return for each executor whether it can be used here, and if not, why."""
    report = {}
    for name, executor in executors(node_did).items():
        try:
            report[name] = executor.availability()
        except Exception as error:
            logger.exception("checking the executor %s", name)
            detail = f"the check crashed: {type(error).__name__}: {error}"
            report[name] = Availability(False, detail, "report this as a bug, with the worker's log")
    return report
