"""`./dms forward`: ports of a container as ports of this machine, over a restart, with reasons where there are none."""

import hashlib
import os
import socket
from collections.abc import Iterator

import pytest

from tests.support.engine import connect_to_engine
from tests.support.live.forwarding import SERVES, exchange_data, forward_port
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.services import wait_for
from tests.support.site import Site

BLOB_BYTES = 20 << 20


@pytest.fixture(scope="module")
def deployment(site: Site) -> Iterator[str]:
    connect_to_engine().close()
    made = deploy(site, make_ensemble(SERVES, image=IMAGE), Name="echoes")
    wait_for_status(site, made, "Running")
    yield made
    shut_down(site, made)


@pytest.mark.ci
def test_bytes_come_back_unchanged_over_a_restart_of_the_allocation(site: Site, deployment: str) -> None:
    blob = os.urandom(BLOB_BYTES)
    with (
        forward_port(site, "echoes", "0:7000") as (port, _),
        forward_port(site, "echoes", "one", "0:7001") as (name, _),
    ):
        assert hashlib.sha256(exchange_data(port, blob)).digest() == hashlib.sha256(blob).digest()
        before = exchange_data(name)
        site.cli("restart", "echoes")
        wait_for(lambda: (found := _quiet(name)) and found != before, what="the next attempt", every_s=0.3)
        assert exchange_data(port, b"again") == b"again"


def _quiet(port: int) -> bytes:
    """Return what a port says, nothing while it cannot be connected."""
    try:
        return exchange_data(port)
    except OSError:
        return b""


def test_port_without_a_listener_is_reported_immediately(site: Site, deployment: str) -> None:
    with forward_port(site, "echoes", "0:9999") as (port, command):
        assert command.stderr is not None
        assert "nothing listens on port 9999 of one" in command.stderr.readline()
        assert _quiet(port) == b""
        assert "nothing listens on port 9999" in command.stderr.readline()


def test_invalid_arguments_and_busy_local_port_are_explained(site: Site, deployment: str) -> None:
    for words, text in (
        (("echoes", "http"), "'http' is not a port"),
        (("echoes", "70000"), "'70000' is not a port"),
        (("echoes", "two", "0:80"), "allocation two not found"),
        (("nobody", "80"), "deployment nobody not found"),
    ):
        done = site.cli("forward", *words, check=False)
        assert done.returncode != 0
        assert text in done.stderr
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = site.cli("forward", "echoes", f"{port}:7000", check=False)
        assert (done.returncode, f"port {port} of this machine is in use" in done.stderr) == (1, True)
