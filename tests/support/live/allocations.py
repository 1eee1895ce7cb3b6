"""Read the allocations of a deployment on a running site: their logs, ports and pages."""

import socket
import time
from typing import Any

import httpx

from deployments.rules.states import ALLOCATION_TERMINAL
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import get_deployment_info
from tests.support.services import wait_for
from tests.support.site import Site

WAIT_S = 60.0


def get_allocations(shown: dict[str, Any]) -> dict[str, dict[str, Any]]:
    return {item["name"].rpartition(".")[2]: item for item in shown["allocations"]}


def read_log(site: Site, shown: dict[str, Any], name: str) -> str:
    found = get_allocations(shown)[name]
    with make_rest_client(site, site.token) as http:
        return http.get(f"/allocations/{found['id']}/logs").raise_for_status().text


def wait_for_allocation_end(site: Site, key: str, name: str) -> dict[str, Any]:
    """Wait until the allocation has ended and return it."""

    def look() -> dict[str, Any] | None:
        (found,) = (
            row for row in get_deployment_info(site, key)["Allocations"] if row["name"].endswith(f".{name}")
        )
        return found if found["status"] in ALLOCATION_TERMINAL else None

    return wait_for(look, timeout_s=2 * WAIT_S, what=f"the end of {name}")


def get_public_port(item: dict[str, Any]) -> int:
    (port,) = (
        item["ports"].keys() if isinstance(item["ports"], dict) else [p["public"] for p in item["ports"]]
    )
    return int(port)


def wait_for_page(port: int, path: str) -> str:
    """Return the page that a started server gives, once it has opened its port."""
    limit = time.monotonic() + WAIT_S
    while True:
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=5):
                pass
            return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=10, trust_env=False).text
        except OSError, httpx.HTTPError:
            assert time.monotonic() < limit
            time.sleep(0.2)
