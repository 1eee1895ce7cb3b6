"""Says which ports of this machine the site needs itself, and what has a port that is in use."""

from __future__ import annotations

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
from workers.probes.network import own_address, port_busy


def site_ports() -> dict[int, str]:
    """Return the ports that this site needs on this machine, also while a part of it does not run."""
    run, found = settings.DMS_HOME.path("run"), dict[int, str]()
    with suppress(OSError, ValueError):
        found[int((run / "p2p.port").read_text())] = "the libp2p host of this site"
    with suppress(OSError, ValueError, KeyError, TypeError):
        found[int(json.loads((run / "last.json").read_text())["port"])] = "the web server of this site"
    found |= {urlsplit(url).port or 0: "the web server of this site" for url in OUTSIDE.site_urls()}
    database, broker = settings.DATABASES["default"], urlsplit(settings.REDIS_URL)
    servers = zip(*(str(database.get(name, "")).split(",") for name in ("HOST", "PORT")), strict=False)
    # A host that does not lead keeps the port of its own Redis free.
    own_host, _, own_port = os.environ.get("DMS_BROKER_LISTEN", "").rpartition(":")
    for host, port, what in (
        *((*server, "the database of this site") for server in servers),
        (own_host.strip("[]"), own_port, "the Redis of this site"),
        (broker.hostname, broker.port, "the Redis of this site"),
    ):
        if port and _here(str(host)):
            found[int(port)] = what
    return found


def _here(host: str) -> bool:
    try:
        return ip_address(host).is_loopback or host == own_address()
    except ValueError:
        return host in ("localhost", socket.gethostname())


def port_holder(port: int, names: bool) -> str:
    """Return what has a port: a container, else a process with its id; empty if neither can be seen.

    Without `names` the name of a container stays hidden, because it may belong to somebody else.
    """
    container = _container(port)
    if container:
        return f"the container {container}" if names else "a container"
    with suppress(psutil.Error, OSError):
        for one in psutil.net_connections("inet"):
            listens = one.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)  # UDP has no state
            if listens and one.laddr and one.laddr.port == port and one.pid:
                return f"the process {psutil.Process(one.pid).name()} ({one.pid})"
    return ""


def in_use(ports: Iterable[int]) -> str:
    """Return which of these ports are in use, and by what; empty if nothing is seen."""
    found = {port: port_holder(port, names=False) for port in ports if port_busy(port)}
    return ", ".join(f"{holder or 'something'} uses port {port}" for port, holder in found.items())


def _container(port: int) -> str:
    """Return the name of the container that publishes the port; empty if there is none."""
    # Only a refusal needs the SDK, which every process would otherwise load at its start.
    from workers.executors.docker.engine import Engine

    engine = Engine()
    with suppress(ExecutorError), engine.errors("listing containers"):
        for item in engine.fetch("/containers/json", timeout_s=NUMBERS.docker_probe_timeout_s):
            if any(entry.get("PublicPort") == port for entry in item.get("Ports") or ()):
                return str(next(iter(item.get("Names") or ()), item["Id"][:12])).lstrip("/")
    return ""
