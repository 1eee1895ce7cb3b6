"""Services on several sites of a test-bed, and the containers that run them."""

from contextlib import closing
from typing import Any

import docker

from tests.support.multisite.deployments import WEB, get_peer_id, get_status
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from workers.executors.base import LABEL

TALKS = WEB["execution"] | {"cmd": ["sh", "-c", "trap exit TERM; echo it runs; sleep 900 & wait"]}
SERVICE = WEB | {"execution": TALKS}
REDEPLOY = {"failure_recovery": "redeploy"}
PATIENCE_S = 120


def make_services(**nodes: dict[str, Any]) -> dict[str, Any]:
    """Return an ensemble with one service on each node, of the node's name."""
    return {
        "version": "V1",
        "allocations": dict.fromkeys(nodes, SERVICE),
        "nodes": {name: {"allocations": [name], **spec} for name, spec in nodes.items()},
    }


def pin_to(site: BedSite) -> dict[str, str]:
    return {"peer": get_peer_id(site)}


def list_containers(bed: Bed, key: str) -> dict[str, list[tuple[str, str, str]]]:
    """Return site, id and start time of a deployment's running containers, by the name of their allocation."""
    found: dict[str, list[tuple[str, str, str]]] = {}
    for site in bed.sites:
        with closing(docker.DockerClient(site.docker)) as engine:
            marked = {"label": [f"{LABEL}.deployment={key}", f"{LABEL}.allocation"]}
            for one in engine.containers.list(filters=marked, ignore_removed=True):
                name = one.labels[f"{LABEL}.allocation"].partition("~")[0].rpartition(".")[2]
                found.setdefault(name, []).append((site.name, one.id, one.attrs["State"]["StartedAt"]))
    return found


def get_container_sites(bed: Bed, key: str) -> dict[str, list[str]]:
    return {name: [one[0] for one in found] for name, found in list_containers(bed, key).items()}


def get_allocation_statuses(site: BedSite, key: str) -> dict[str, str]:
    """Return the status of each allocation, as people see it."""
    rows = site.ask("/dms/node/deployment/info", ID=key)["Allocations"]
    return {row["name"].rpartition(".")[2]: row["status"] for row in rows}


def wait_for_statuses(site: BedSite, key: str, **wanted: str) -> None:
    """Wait until a deployment is Running, and these allocations have these statuses."""
    wait_for(
        lambda: (
            wanted.items() <= get_allocation_statuses(site, key).items()
            and get_status(site, key) == "Running"
        ),
        what=str(wanted),
        timeout_s=PATIENCE_S,
    )
