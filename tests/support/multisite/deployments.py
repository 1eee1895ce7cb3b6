"""Deploy, inspect and shut down deployments on the sites of a test-bed."""

import json
import urllib.request
from contextlib import closing
from pathlib import Path
from typing import Any

import docker
import yaml

from tests.support.services import wait_for
from tests.support.testbed import BedSite
from workers.executors.base import EXECUTOR
from workers.firewall import watchdog

PAGE = "mkdir -p /tmp/w; env | grep DMS_ >/tmp/w/index.html; exec httpd -f -p 80 -h /tmp/w"
WEB = {
    "type": "service",
    "executor": "docker",
    "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "100MiB"}},
    "execution": {"type": "docker", "image": "dms.local/base:1", "cmd": ["sh", "-c", PAGE]},
}
SLEEP = WEB | {
    "executor": "process",
    "execution": {"type": "process", "cmd": ["sleep", "600"]},
}


def is_idle(site: BedSite) -> bool:
    """Say whether every deployment of a site has ended."""
    rows = site.read("/deployments/")["items"]
    return all(row["status"] in {"Completed", "Failed"} for row in rows)


def make_ensemble(**nodes: dict[str, Any]) -> dict[str, Any]:
    """Return an ensemble with one sleeping allocation on each node."""
    return {
        "version": "V1",
        "allocations": {f"{name}-a": SLEEP for name in nodes},
        "nodes": {name: {"allocations": [f"{name}-a"], **spec} for name, spec in nodes.items()},
    }


def write_ensemble(folder: Path, tree: dict[str, Any]) -> str:
    path = folder / "ensemble.yaml"
    path.write_text(yaml.safe_dump(tree))
    return str(path)


def deploy(site: BedSite, file: str, *more: str, ok: bool = True) -> dict[str, Any]:
    done = site.cli("deploy", "-f", file, "--wait", "--timeout", "60", "--json", *more, check=False)
    document: dict[str, Any] = json.loads(done.stdout)
    assert (done.returncode == 0) is ok, document
    return document


def plan_deployment(site: BedSite, file: str) -> dict[str, Any]:
    done = site.cli("plan", "-f", file, "--json", check=False)
    document: dict[str, Any] = json.loads(done.stdout)
    return document


def get_placement(site: BedSite, key: str) -> dict[str, str]:
    """Return ensemble node to peer id."""
    manifest = ask_site(site, "/dms/node/deployment/manifest", ID=key)["Manifest"]
    return {name: node["peer"] for name, node in manifest["nodes"].items()}


def ask_site(site: BedSite, path: str, **payload: Any) -> Any:
    return site.ask(path, **payload)


def shut_down(site: BedSite, key: str) -> None:
    ask_site(site, "/dms/node/deployment/shutdown", ID=key)
    wait_for(lambda: get_status(site, key) in {"Completed", "Failed"}, what="its end", timeout_s=60)


def get_status(site: BedSite, key: str) -> str:
    return str(ask_site(site, "/dms/node/deployment/status", ID=key)["Status"])


def get_peer_id(site: BedSite) -> str:
    return str(site.document["peer_id"])


def get_held_resources(site: BedSite) -> tuple[Any, list[str]]:
    """Return what is committed and allocated, and the containers that run. That of the firewall is the node's own."""
    nodes = site.read("/nodes/", ordering="created_at")["items"]
    resources = site.read(f"/nodes/{nodes[0]['id']}/ledger/")
    with closing(docker.APIClient(site.docker)) as engine:
        running = [row["Id"] for row in engine.containers() if row["Labels"].get(EXECUTOR) != watchdog.KIND]
    return (resources["committed"], resources["allocated"]), running


def fetch_url(url: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, timeout=60) as answer:
        return str(answer.read().decode())
