"""What the tests of a working site share: small ensembles, and looks at what has become of them."""

import json
import os
import signal
import sqlite3
from contextlib import closing
from typing import Any

import docker
import httpx

from deployments.formats.bundle import DATASETS_VOLUME, FILES_VOLUME
from deployments.rules.states import TERMINAL
from node.machines.rules.ledger import STORED
from tests.support.services import wait_for
from tests.support.site import Site

IMAGE = "dms.local/base:1"
LOOK_EVERY_S = 0.3
PATIENCE_S = 60.0


def query_column(site: Site, query: str, *values: str) -> list[str]:
    """Read the site's database, which needs none of its processes."""
    with closing(sqlite3.connect(f"file:{site.home}/db/dms.sqlite3?mode=ro", uri=True)) as database:
        return [value for (value,) in database.execute(query, values)]


def onboard_when_free(site: Site, *more: str) -> None:
    """Onboard the machine; refused while the tests beside this one use its memory. `more` are further options."""
    amounts = ("--cpu", "1", "--ram", "4GiB", "--disk", "10GiB", "--no-gpu", *more)
    wait_for(
        lambda: site.cli("onboard", *amounts, check=False).returncode == 0,
        timeout_s=90,
        what="free memory",
        every_s=1,
    )


def remove_all_work(site: Site) -> None:
    """Shut down what runs, and delete all deployments and volumes."""
    for row in site.read("/deployments/", limit=1000)["items"]:
        if row["status"] not in TERMINAL:
            # It may end by itself meanwhile, which refuses this.
            site.cli("stop", row["id"], "--wait", check=False)
    for array in site.ask("/dms/node/deployment/list/arrays")["Arrays"]:
        site.cli("array", "delete", array["ID"])  # the results of its tasks would keep the volume of uploads
    for key in site.ask("/dms/node/deployment/prune", All=True, AllOwners=True).get("Unfetched") or ():
        site.cli("delete", key)
    for volume in site.ask("/dms/node/volume/list")["Volumes"]:
        if volume["Name"] != DATASETS_VOLUME:  # it goes with its last dataset
            site.ask("/dms/node/volume/delete", ID=volume["ID"], Name=volume["Name"])


def free_the_disk(site: Site) -> None:
    """Delete the uploaded files and the images of a site without deployments, and wait until nothing holds its disk."""

    def free() -> bool:
        # The node lists uploaded files only after it has measured them.
        uploaded = list(site.home.glob(f"work/volumes/*/{FILES_VOLUME}"))
        volumes = site.ask("/dms/node/volume/list")["Volumes"]
        for volume in (one for one in volumes if one["Name"] != DATASETS_VOLUME):
            site.ask("/dms/node/volume/delete", ID=volume["ID"], Name=volume["Name"])
        images = list_site_images(site)
        for image in images:
            site.cli("image", "delete", image["ID"], check=False)  # the last request may be done by now
        return not (uploaded or volumes or images) and not stored_bytes(site)

    wait_for(free, timeout_s=PATIENCE_S, what="a free disk", every_s=1)


def stored_bytes(site: Site) -> int:
    """Return the disk space that volumes, images and kept containers hold."""
    resources = site.json("resources")
    return sum(int(resources[name]["disk_bytes"]) for name in STORED)


def list_site_images(site: Site, search: str = "") -> list[dict[str, Any]]:
    """Return the images that the site has pulled or built, as of its last look at the engine."""
    listed = site.ask("/dms/node/image/list", Search=search)["Images"]
    return [image for image in listed if image["Brought"] and image["ID"]]


def wait_for_built_image(site: Site, name: str) -> dict[str, Any]:
    """Wait until the site lists the image that it has built. From then on `free_the_disk` finds it."""
    (image,) = wait_for(
        lambda: list_site_images(site, name),
        timeout_s=PATIENCE_S,
        what=f"the image {name}",
        every_s=LOOK_EVERY_S,
    )
    return image


def make_ensemble(
    command: str | list[str],
    *,
    kind: str = "service",
    executor: str = "docker",
    image: str = IMAGE,
    disk: str = "64MiB",
    ports: list[dict[str, Any]] | None = None,
    **changes: Any,
) -> dict[str, Any]:
    """Return an ensemble of one allocation `one` that runs a shell command, or the words of a list."""
    execution: dict[str, Any] = {
        "type": executor,
        "cmd": ["sh", "-c", command] if isinstance(command, str) else command,
    }
    if executor == "docker":
        execution["image"] = image
    allocation = {
        "type": kind,
        "executor": executor,
        "resources": {"cpu": {"cores": 0.05}, "ram": {"size": "64MiB"}, "disk": {"size": disk}},
        "execution": execution,
    }
    here: dict[str, Any] = {"allocations": ["one"]}
    if ports:
        here["ports"] = [{"allocation": "one", **port} for port in ports]
    return {"allocations": {"one": allocation | changes}, "nodes": {"here": here}}


def call(site: Site, behavior: str, **payload: Any) -> dict[str, Any]:
    """Invoke a behavior of deployments over REST: quicker than the command line, which tests elsewhere use."""
    headers = {"Authorization": f"Bearer {site.token}"}
    url = f"{site.url}/api/v1/dms/node/deployment/{behavior}"
    with httpx.Client(headers=headers, timeout=60, trust_env=False) as client:
        answer = client.post(url, json=payload)
    assert answer.status_code == 200, answer.text
    document: dict[str, Any] = answer.json()
    return document


def deploy(site: Site, tree: dict[str, Any], **payload: Any) -> str:
    """Submit an ensemble; return the deployment's id."""
    return str(call(site, "new", Ensemble=json.dumps(tree), **payload)["EnsembleID"])


def get_deployment_info(site: Site, deployment: str) -> dict[str, Any]:
    """Return everything about a deployment."""
    return call(site, "info", ID=deployment)


def get_only_allocation(site: Site, deployment: str) -> dict[str, Any]:
    """Return the deployment's only allocation."""
    (found,) = get_deployment_info(site, deployment)["Allocations"]
    return dict(found)


def wait_for_status(site: Site, deployment: str, status: str) -> dict[str, Any]:
    """Wait until the deployment has this status and return everything about it."""

    def look() -> dict[str, Any] | None:
        found = str(call(site, "status", ID=deployment)["Status"])  # costs a third of everything else
        if found != status and found not in TERMINAL:
            return None
        shown = get_deployment_info(site, deployment)
        assert found == status, (shown, site.log("worker")[-3000:])
        return shown

    return wait_for(look, timeout_s=PATIENCE_S, what=f"{status} of {deployment}", every_s=LOOK_EVERY_S)


def shut_down(site: Site, *deployments: str) -> None:
    """Shut deployments down and wait for their end."""
    for deployment in deployments:
        call(site, "shutdown", ID=deployment)
    for deployment in deployments:
        wait_for_status(site, deployment, "Completed")


def list_containers(deployment: str) -> list[str]:
    """Return the ids of the deployment's containers, running or not."""
    with closing(docker.from_env()) as client:
        found = client.api.containers(all=True, filters={"label": f"dms.deployment={deployment}"})
    return [str(one["Id"]) for one in found]


def no_network(site: Site, deployment: str) -> bool:
    """Say whether the deployment has no network: the node has removed it, or may give it to the next one."""
    path = site.home / "work" / "networks.json"
    return not path.exists() or deployment not in json.loads(path.read_text())["taken"]


def get_process(site: Site, name: str) -> dict[str, Any]:
    """Return what the supervisor says about one process."""
    return next(entry for entry in site.processes if entry["name"] == name)


def get_node_worker(site: Site) -> str:
    """Return the name of the worker that holds the node."""
    names = wait_for(
        lambda: [one["name"] for one in site.processes if one["pid"] == site.holder("node")], what="a worker"
    )
    return str(names[0])


def kill_process(site: Site, name: str) -> int:
    """End a process of the site without any warning; return its pid."""
    pid = int(get_process(site, name)["pid"])
    os.kill(pid, signal.SIGKILL)
    return pid


def wait_for_replacement(site: Site, name: str, pid: int) -> None:
    """Wait until the supervisor has put another process in the killed one's place."""

    def look() -> bool:
        now = get_process(site, name)
        return bool(now["state"] == "running" and now["pid"] != pid)

    wait_for(look, timeout_s=PATIENCE_S, what=f"another {name}", every_s=LOOK_EVERY_S)
