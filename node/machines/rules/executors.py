"""The abilities of each executor. Other code asks for an ability, and never compares an executor's name.

A package adds an executor with an entry point in the group `dmsweb.executors`, which names its class. The
class declares its abilities in the attribute `abilities`.
"""

import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any, Final
lazy from importlib.metadata import entry_points

logger = logging.getLogger(__name__)

ENTRY_POINT_GROUP: Final = "dmsweb.executors"
# The columns that store an executor's name have 16 characters.
NAME_PATTERN: Final = re.compile(r"[a-z][a-z0-9-]{0,15}")


@dataclass(frozen=True, kw_only=True)
class ExecutorAbilities:
    """The declaration of one executor. The defaults suit an executor about which nothing is known."""

    # Ensembles
    # The built-in type whose fields its `execution` has. Without one, any fields are accepted unchecked.
    execution_syntax: str = ""
    # The executor that runs its work, if this name only stands for another syntax.
    alias_of: str = ""

    # The program
    # It runs the `cmd` of the execution, which the settings page then offers to edit.
    runs_command: bool = False
    # It passes `environment` on, so the runs of a schedule get their due time there.
    passes_environment: bool = False
    # It runs the hooks of the execution, such as `pre_stop`.
    runs_hooks: bool = False
    # It runs the program as a given user, who can be the owner of a mounted folder of the machine.
    sets_user: bool = False
    # It applies Docker's rights and options, such as the default or the tight set of capabilities, and a TTY.
    has_container_options: bool = False
    # It starts a task below a first process that passes signals on to all of the task's processes.
    adds_job_init: bool = False
    # It boots a guest from disk images. That takes time, may need KVM, and hides which ports are open.
    boots_guest: bool = False
    # It can run commands and read files inside an execution. Otherwise, a terminal is a shared console.
    reaches_inside: bool = True
    # It can freeze an execution while its volumes are copied.
    can_pause: bool = False
    # Other sites may use it only on a machine where it can enforce all limits.
    needs_limits_for_guests: bool = False

    # Images
    # Its images come from registries or builds, and lie in the node's container engine.
    uses_container_images: bool = False
    # Each execution is a container of the node's engine, and has a name there.
    runs_on_engine: bool = False

    # Files
    # It can put files into an execution before the start: uploads, input, keys and earlier results.
    receives_files: bool = False
    # It can hand out the `results` of a task that has ended.
    returns_results: bool = False
    # It can hand out consistent copies of the `results` while the task runs.
    copies_running_results: bool = False
    # It can mount a `subpath` of a volume.
    mounts_subpaths: bool = False
    # It can keep a stopped execution and start it again, which sleep does by default.
    keeps_stopped_executions: bool = False
    # An execution's own files are lost when it stops, so a service must not sleep.
    loses_files_on_stop: bool = False

    # The network
    # An execution can listen on ports, so it may have public ports, and http and tcp health checks.
    has_ports: bool = True
    # The site can connect to those ports, for `forward` and for web addresses.
    accepts_connections: bool = False
    # It can open connections from inside an execution, for the port forwarding of ssh.
    dials_from_inside: bool = False
    # An execution has an address and names in the networks of its deployment.
    joins_networks: bool = False
    # Another container can use an execution's network, as sidecars and one-off commands do.
    shares_network: bool = False
    # Names and public ports can move between executions, as load balancers, groups and updates need.
    hands_over_names: bool = False
    # Its traffic passes the node's firewall, which enforces `egress` and confines the work of other sites.
    is_behind_firewall: bool = False


NO_ABILITIES: Final = ExecutorAbilities()
BUILT_IN_EXECUTORS: Final[Mapping[str, ExecutorAbilities]] = {
    "docker": ExecutorAbilities(
        execution_syntax="docker",
        runs_command=True,
        passes_environment=True,
        runs_hooks=True,
        sets_user=True,
        has_container_options=True,
        adds_job_init=True,
        can_pause=True,
        uses_container_images=True,
        runs_on_engine=True,
        receives_files=True,
        returns_results=True,
        copies_running_results=True,
        mounts_subpaths=True,
        keeps_stopped_executions=True,
        accepts_connections=True,
        dials_from_inside=True,
        joins_networks=True,
        shares_network=True,
        hands_over_names=True,
        is_behind_firewall=True,
    ),
    "process": ExecutorAbilities(
        execution_syntax="process",
        runs_command=True,
        passes_environment=True,
        needs_limits_for_guests=True,
        returns_results=True,
        loses_files_on_stop=True,
        has_ports=False,
    ),
    "vm": ExecutorAbilities(
        execution_syntax="vm",
        boots_guest=True,
        reaches_inside=False,
        runs_on_engine=True,
        loses_files_on_stop=True,
        accepts_connections=True,
        joins_networks=True,
        is_behind_firewall=True,
    ),
    "firecracker": ExecutorAbilities(execution_syntax="firecracker", alias_of="vm"),
    # Ensembles may name it, but no node of this software runs it.
    "containerd": ExecutorAbilities(execution_syntax="containerd", runs_command=True),
    "null": NO_ABILITIES,
}


@cache
def load_installed_executors() -> Mapping[str, type[Any]]:
    """Return the executor classes of other packages by name. A faulty one is logged and left out."""
    classes = {}
    for entry_point in entry_points(group=ENTRY_POINT_GROUP):
        if entry_point.name in BUILT_IN_EXECUTORS or not NAME_PATTERN.fullmatch(entry_point.name):
            logger.error(
                "the executor %s is ignored: its name must be new and match %s",
                entry_point.name,
                NAME_PATTERN.pattern,
            )
            continue
        try:
            executor_class = entry_point.load()
            _check_declaration(_get_declaration(executor_class))
        except Exception:
            logger.exception("the executor %s is ignored: %s is faulty", entry_point.name, entry_point.value)
        else:
            classes[entry_point.name] = executor_class
    return classes


def _get_declaration(executor_class: type[Any] | None) -> ExecutorAbilities:
    return getattr(executor_class, "abilities", NO_ABILITIES)


def _check_declaration(abilities: ExecutorAbilities) -> None:
    syntaxes = {built_in.execution_syntax for built_in in BUILT_IN_EXECUTORS.values()}
    if abilities.execution_syntax not in syntaxes:
        raise ValueError(f"execution_syntax must be one of {sorted(syntaxes)}")


def is_known_executor(name: str) -> bool:
    """Say whether an ensemble may name this executor."""
    return name in BUILT_IN_EXECUTORS or name in load_installed_executors()


def get_abilities(name: str) -> ExecutorAbilities:
    """Return what an executor declares. An unknown one, such as that of another site, declares nothing."""
    if name in BUILT_IN_EXECUTORS:
        return BUILT_IN_EXECUTORS[name]
    return _get_declaration(load_installed_executors().get(name))


def list_executor_names(condition: Callable[[ExecutorAbilities], bool] = lambda abilities: True) -> list[str]:
    """Return the names of the built-in and installed executors whose abilities meet a condition."""
    return [
        name for name in (*BUILT_IN_EXECUTORS, *load_installed_executors()) if condition(get_abilities(name))
    ]
