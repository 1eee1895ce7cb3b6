"""Django's system checks of what a site still lacks, each with the command that mends it.

Only `check` and `runserver` register them. They ask the database, Redis and the engine, which would slow every other
command, and an error among them would stop the very command that mends it.
"""

from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage

from capabilities.rules.refusal import Refusal
from dmsweb.launch import p2p_packages
from dmsweb.launch.check_result import run_checks
from dmsweb.launch.control import COMMANDS
from dmsweb.launch.doctor import containers, host
from dmsweb.setup.completeness import find_static_files_problem, find_transient_setup_problem
from node.peers.rules import hosting
from node.peers.services.host import is_p2p_host_wanted
from node.periodic.lease import read_beat_lease_holder
from node.selectors import host_node
from node.workers.delay import is_worker_running
from node.workers.selectors import WITHOUT_WORKER, compute_node_state

TAG = "site"


def register() -> None:
    """Add these checks to those of this process."""
    for check in (check_site, check_machine):
        checks.register(check, TAG)


def check_site(**_: Any) -> list[CheckMessage]:
    """Check the tables, the key and the home, and then the processes."""
    try:
        problem = find_transient_setup_problem()
    except Refusal as refusal:
        return [checks.Error(refusal.detail, refusal.hint, id="dmsweb.E001")]
    if problem:
        return [checks.Warning(problem.detail, problem.hint, id="dmsweb.W001")]
    return list(_check_processes())


def _check_processes() -> Iterator[CheckMessage]:
    if compute_node_state(host_node()) in WITHOUT_WORKER and not is_worker_running(
        settings.DMS_HOME.path("run")
    ):
        text = "no worker runs, so nothing starts or stops"
        yield checks.Warning(text, f"run {COMMANDS['worker']}", id="dmsweb.W002")
    elif not read_beat_lease_holder():
        text = "no beat runs, so nothing is measured, tried again or cleaned up"
        yield checks.Warning(text, f"run {COMMANDS['beat']}", id="dmsweb.W003")


def check_machine(**_: Any) -> list[CheckMessage]:
    """Check the static files, Redis, the container engine and the packages of libp2p."""
    messages: list[CheckMessage] = []
    if problem := find_static_files_problem():
        messages.append(checks.Warning(problem.detail, problem.hint, id="dmsweb.W004"))
    results = run_checks({"redis": host.check_broker, "docker": containers.check_engine})
    for number, check in zip(("W005", "W006"), results, strict=True):
        if not check.ok:
            text = f"{check.name}: {check.detail}; {check.cost}"
            messages.append(checks.Warning(text, check.hint, id=f"dmsweb.{number}"))
    if is_p2p_host_wanted() and find_spec("libp2p") is None:
        install = p2p_packages.describe_how_to_install()
        if p2p_packages.is_managed_environment():
            install = "run DMS_P2P=on ./dms doctor, which installs it"
        hint = f"{install}; or set DMS_P2P=off"
        messages.append(
            checks.Info(f"libp2p is not installed: {hosting.WITHOUT_LIBP2P_TEXT}", hint, id="dmsweb.I007")
        )
    return messages
