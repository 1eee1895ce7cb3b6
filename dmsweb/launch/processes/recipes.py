"""The processes of a site, and the command and environment of each."""

import os
import socket
import sys
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import INSTALLED, ROOT
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.broker import (
    build_broker_command,
    get_broker_key_path,
    locate_broker_program,
    read_broker_listen_address,
)
from dmsweb.launch.processes.child import ProcessRecipe
from dmsweb.launch.processes.members import SUPERVISED
from dmsweb.launch.report import StartupError

NETWORK = "network"
BROKER_TLS = "redis-tls"
PROCESSES_MAX = 64
WEB = "dmsweb.launch.web"
# Rows are the truth, so workers have nothing to learn from each other. Their heartbeats only serve monitors.
WORKER = ("-A", "dmsweb", "worker", "--without-gossip", "--without-mingle", "--heartbeat-interval=10")


def build_site_environment(home: Home, bind: str, port: int) -> dict[str, str]:
    """Return the environment variables that every process of the site needs."""
    hosts = [
        part for part in (os.environ.get("DMS_ALLOWED_HOSTS", ""), bind) if part not in ("", "0.0.0.0", "::")
    ]
    # A process finds the rooms of an installed package only with their folder on the path.
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
    return {
        **({"PYTHONPATH": path} if INSTALLED else {}),
        SUPERVISED: "1",
        "DMS_HOME": str(home.root),
        "DMS_PORT": str(port),
        "DMS_BIND": bind,
        "DMS_ALLOWED_HOSTS": ",".join(hosts),
        "DMS_LOG_FORMAT": os.environ.get("DMS_LOG_FORMAT") or "json",
        "PYTHONUNBUFFERED": "1",
        # Otherwise glibc creates a memory arena for each thread, which costs the worker tens of MB.
        "MALLOC_ARENA_MAX": "2",
    }


def get_metrics_folder(home: Home) -> Path:
    """Return the folder in which the processes store their metrics."""
    return home.path("run", "metrics")


def build_broker_recipe(home: Home, environment: dict[str, str]) -> ProcessRecipe | None:
    """Return the embedded Redis, or None if the site uses another one (REDIS_URL)."""
    if os.environ.get("REDIS_URL") or os.environ.get("REDIS_URL_FILE"):
        return None
    try:
        command = build_broker_command(locate_broker_program(), home, NUMBERS.redis_max_memory_bytes)
    except ValueError as error:
        raise StartupError(
            str(error), "or remove the setting: then only processes on this machine can connect"
        ) from None
    return ProcessRecipe("redis", command, environment, home.path("log", "redis.log"))


def build_broker_tls_recipe(home: Home) -> ProcessRecipe | None:
    """Return the process that lets other machines reach the embedded Redis; None until one of them is invited."""
    if not get_broker_key_path(home).exists() or env_text("REDIS_URL") or not read_broker_listen_address():
        return None
    return ProcessRecipe(
        BROKER_TLS,
        _build_python_command("dmsweb.launch.broker_tls"),
        build_site_environment(home, "", 0) | _build_process_variables(home, BROKER_TLS),
        home.path("log", f"{BROKER_TLS}.log"),
    )


def build_fence_recipe(home: Home) -> ProcessRecipe:
    """Return the process that fences this machine's executions while no worker runs."""
    environment = build_site_environment(home, "", 0) | site_addresses.load_unset_variables(home)
    return ProcessRecipe(
        "fence",
        _build_python_command("dmsweb.launch.hosts.fence"),
        environment,
        home.path("log", "fence.log"),
    )


def list_process_names(kind: str, count: int) -> list[str]:
    """Return the names of `count` processes of a kind: `web`, `web-2`, and so on. Raises StartupError."""
    if not 1 <= count <= PROCESSES_MAX:
        raise StartupError(
            f"DMS_{kind.upper()}_PROCESSES is {count}", f"set it to a number from 1 to {PROCESSES_MAX}"
        )
    return [kind, *(f"{kind}-{number}" for number in range(2, count + 1))]


def parse_process_kind(name: str) -> str:
    """Return the kind of the process with this name."""
    return name.partition("-")[0]


def build_web_recipe(
    home: Home, environment: dict[str, str], listener: socket.socket, node_id: str, name: str
) -> ProcessRecipe:
    """Return a web process. All of them accept connections from the same listening socket."""
    return ProcessRecipe(
        name,
        _build_python_command(WEB),
        {**environment, **_build_process_variables(home, name), "DMS_NODE_ID": node_id},
        home.path("log", f"{name}.log"),
        wants_keys=True,
        descriptors={"DMS_LISTEN_FD": listener.fileno()},
        program=(WEB,),
    )


def build_worker_recipe(
    home: Home, environment: dict[str, str], node_id: str, name: str, *options: str
) -> ProcessRecipe:
    """Return a Celery worker with these further options. Several nodes may run on machines of the same name."""
    program = (
        "celery",
        "--quiet",
        *_build_workdir_option(),
        *WORKER,
        f"--hostname={name}.{node_id[:8]}@%h",
        *options,
    )
    return ProcessRecipe(
        name,
        _build_python_command(*program),
        {**environment, **_build_process_variables(home, name)},
        home.path("log", f"{name}.log"),
        wants_keys=True,
        program=program,
    )


def _build_workdir_option() -> list[str]:
    """Return the option that leaves the current folder if Celery, which looks there first, would find other code."""
    shadowed = any(
        Path(package).exists() for package in ("dmsweb", "workers", "deployments", "node", "capabilities")
    )
    return [f"--workdir={ROOT}"] if shadowed and Path.cwd() != ROOT else []


def _build_process_variables(home: Home, name: str) -> dict[str, str]:
    return {"DMS_PROCESS": name, "DMS_ALIVE_FILE": str(get_alive_path(home, name))}


def get_alive_path(home: Home, name: str) -> Path:
    """Return the file into which the process `name` writes its pid when it is ready."""
    return home.path("run", f"{name}.alive")


def _build_python_command(*program: str) -> list[str]:
    return [sys.executable, "-P", "-m", *program]
