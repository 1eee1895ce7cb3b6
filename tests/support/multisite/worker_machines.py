"""Deploy on the machines of one site, and find where containers run."""

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import docker

from tests.support.testbed import Bed, BedSite

TICKS = "i=0; while :; do echo tick $i; i=$((i+1)); sleep 0.5; done"


def make_ensemble(name: str, **node: Any) -> str:
    """Return an ensemble with one container, as JSON."""
    return json.dumps(
        {
            "metadata": {"name": name},
            "allocations": {
                "box": {
                    "type": "service",
                    "executor": "docker",
                    "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
                    "execution": {
                        "type": "docker",
                        "image": "dms.local/base:1",
                        "cmd": ["sh", "-c", TICKS],
                    },
                }
            },
            "nodes": {"there": {"allocations": ["box"], **node}},
        },
        indent=1,
    )


def get_node(bed: Bed, name: str) -> dict[str, Any]:
    (found,) = [item for item in bed.sites[0].json("get", "nodes")["items"] if item["name"] == name]
    return dict(found)


@contextmanager
def connect_to_engine(machine: BedSite) -> Iterator[Any]:
    with closing(docker.DockerClient(base_url=machine.docker, timeout=20)) as client:
        yield client


def list_containers(machine: BedSite, deployment: str = "", *, running: bool = True) -> list[Any]:
    """Return the containers of a deployment on a machine's own engine, of any by default."""
    with connect_to_engine(machine) as client:
        labels = [f"dms.deployment={deployment}"] if deployment else ["dms.deployment"]
        return list(client.containers.list(all=not running, filters={"label": labels}, ignore_removed=True))


def find_running_machines(bed: Bed, deployment: str) -> list[str]:
    """Return the machines on which a container of the deployment runs."""
    up = [one for one in (*bed.sites, *bed.workers) if Path(one.docker.removeprefix("unix://")).exists()]
    return [one.name for one in up if list_containers(one, deployment)]


def deploy_ensemble(site: BedSite, text: str) -> str:
    answer = site.json("deploy", "-f", "-", "--wait", "--timeout", "60", stdin=text, check=False)
    assert answer["status"] == "Running", answer
    return str(answer["id"])


def is_running_elsewhere(bed: Bed, deployment: str, name: str) -> bool:
    """Say whether it runs on another machine: the row and its allocations are read in two moments."""
    shown = bed.sites[0].json("show", deployment)
    rows = [(row["node"] != name, row["status"]) for row in shown["allocations"]]
    return shown["status"] == "Running" and rows == [(True, "running")]
