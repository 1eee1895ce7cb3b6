"""Says which ports of this machine the site needs itself, and what has a port that is in use."""

import json
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

import psutil
from django.conf import settings

from capabilities.config.numbers import NUMBERS
from node.outside import OUTSIDE
from workers.executors.base import ExecutorError
from workers.probes.network import detect_own_address, is_port_busy
lazy from workers.docker.engine import Engine


def list_site_ports() -> dict[int, str]:
    """Return the ports that this site needs on this machine, also while a part of it does not run."""
    run, purposes = settings.DMS_HOME.path("run"), dict[int, str]()
    with suppress(OSError, ValueError):
        purposes[int((run / "p2p.port").read_text())] = "the libp2p host of this site"
    with suppress(OSError, ValueError):
        purposes[int((run / "iroh.port").read_text())] = "the iroh endpoint of this site"
    with suppress(OSError, ValueError, KeyError, TypeError):
        purposes[int(json.loads((run / "last.json").read_text())["port"])] = "the web server of this site"
    purposes |= {urlsplit(url).port or 0: "the web server of this site" for url in OUTSIDE.site_urls()}
    database, broker = settings.DATABASES["default"], urlsplit(settings.REDIS_URL)
    servers = zip(*(str(database.get(name, "")).split(",") for name in ("HOST", "PORT")), strict=False)
    # A host that does not lead keeps the port of its own Redis free.
    own_host, _, own_port = os.environ.get("DMS_BROKER_LISTEN", "").rpartition(":")
    for host, port, purpose in (
        *((name, number, "the database of this site") for name, number in servers),
        (own_host.strip("[]"), own_port, "the Redis of this site"),
        (broker.hostname, broker.port, "the Redis of this site"),
    ):
        if port and _is_local_host(str(host)):
            purposes[int(port)] = purpose
    return purposes


def _is_local_host(host: str) -> bool:
    try:
        return ip_address(host).is_loopback or host == detect_own_address()
    except ValueError:
        return host in ("localhost", socket.gethostname())


def describe_port_holder(port: int, names: bool) -> str:
    """Return what has a port: a container, else a process with its id; empty if neither can be seen.

    Without `names` the name of a container stays hidden, because it may belong to somebody else.
    """
    container = _find_publishing_container(port)
    if container:
        return f"the container {container}" if names else "a container"
    with suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("inet"):
            listens = connection.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)  # UDP has no state
            if listens and connection.laddr and connection.laddr.port == port and connection.pid:
                return f"the process {psutil.Process(connection.pid).name()} ({connection.pid})"
    return ""


def describe_busy_ports(ports: Iterable[int]) -> str:
    """Return which of these ports are in use, and by what; empty if nothing is seen."""
    holders = {port: describe_port_holder(port, names=False) for port in ports if is_port_busy(port)}
    return ", ".join(f"{holder or 'something'} uses port {port}" for port, holder in holders.items())


def _find_publishing_container(port: int) -> str:
    """Return the name of the container that publishes the port; empty if there is none."""
    engine = Engine()
    with suppress(ExecutorError), engine.translate_errors("listing containers"):
        for container in engine.fetch("/containers/json", timeout_s=NUMBERS.docker_probe_timeout_s):
            if any(entry.get("PublicPort") == port for entry in container.get("Ports") or ()):
                return str(next(iter(container.get("Names") or ()), container["Id"][:12])).lstrip("/")
    return ""
