"""The executors of a node. Each process creates and imports them at their first use."""

import logging
import os
import threading
from collections.abc import Callable

from django.conf import settings

from node.logger.rules.spans import trace_methods
from node.machines.rules.executors import get_abilities, load_installed_executors
from workers.executors.base import Availability, Executor
lazy from workers.docker.engine import is_engine_missing
lazy from workers.docker.executor import DockerExecutor
lazy from workers.docker.rules.container import format_container_name
lazy from workers.executors.null import NullExecutor
lazy from workers.executors.process import ProcessExecutor
lazy from workers.executors.vm import VmExecutor
lazy from workers.executors.vm.sandboxed_executor import SandboxedVmExecutor, has_sandboxed_guests

logger = logging.getLogger(__name__)

BIND_VARIABLE = "DMS_PORTS_BIND"
BIND_DEFAULT = ""  # the engine then uses all IPv4 and IPv6 addresses, or those that its owner has set

# Slow calls for a deployment. Each is a span of its trace.
TRACED = ("prepare_deployment", "start", "stop", "remove", "remove_deployment")
_lock = threading.Lock()
_executors_by_process: dict[tuple[int, str], dict[str, Executor]] = {}


def _build_docker_executor(node_did: str) -> Executor:
    bind_address = os.environ.get(BIND_VARIABLE) or BIND_DEFAULT
    return DockerExecutor(node_did, settings.DMS_HOME.root, bind_address=bind_address)


def _build_process_executor(node_did: str) -> Executor:
    return ProcessExecutor(node_did, settings.DMS_HOME.root)


def _build_vm_executor(node_did: str) -> Executor:
    # After somebody has installed Docker, guests in sandboxes still need their executor until they have ended.
    if is_engine_missing() or has_sandboxed_guests(settings.DMS_HOME.root):
        return SandboxedVmExecutor(node_did, settings.DMS_HOME.root)
    bind_address = os.environ.get(BIND_VARIABLE) or BIND_DEFAULT
    return VmExecutor(node_did, settings.DMS_HOME.root, bind_address=bind_address)


def _build_null_executor(node_did: str) -> Executor:
    return NullExecutor(node_did, settings.DMS_HOME.root)


EXECUTOR_FACTORIES: dict[str, Callable[[str], Executor]] = {
    "docker": _build_docker_executor,
    "process": _build_process_executor,
    "vm": _build_vm_executor,
}
if os.environ.get("DMS_NULL_EXECUTOR") == "1":  # only for tests and measurements
    EXECUTOR_FACTORIES["null"] = _build_null_executor


def _build_executors(node_did: str) -> dict[str, Executor]:
    executors = {name: make(node_did) for name, make in EXECUTOR_FACTORIES.items()}
    for name, executor_class in load_installed_executors().items():
        try:
            executors[name] = executor_class(node_did, settings.DMS_HOME.root)
        except Exception:
            # The fault of another package must not stop the work of the other executors.
            logger.exception("creating the executor %s", name)
    return executors


def get_executors(node_did: str) -> dict[str, Executor]:
    """Return the node's executors by name, whether they can be used now or not.

    A forked child creates its own, because processes cannot share connections.
    """
    key = (os.getpid(), node_did)
    with _lock:
        if key not in _executors_by_process:
            _executors_by_process[key] = {
                name: trace_methods(executor, f"executor.{name}", *TRACED)
                for name, executor in _build_executors(node_did).items()
            }
        return _executors_by_process[key]


def resolve_container_name(executor: str, node_did: str, execution_id: str) -> str:
    """Return the name of an execution on the executor's engine, or the execution's id without an engine."""
    if not get_abilities(executor).runs_on_engine:
        return execution_id
    return format_container_name(node_did, execution_id)


def availability_report(node_did: str = "") -> dict[str, Availability]:
    """Return for each executor whether it can be used here, and if not, why."""
    report = {}
    for name, executor in get_executors(node_did).items():
        try:
            report[name] = executor.check_availability()
        except Exception as error:
            logger.exception("checking the executor %s", name)
            detail = f"the check crashed: {type(error).__name__}: {error}"
            report[name] = Availability(False, detail, "report this as a bug, with the worker's log")
    return report
