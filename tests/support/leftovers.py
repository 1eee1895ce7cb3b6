"""Finds what a deployment may leave on a machine of a test-bed: containers, networks, rules, ports and keys."""

import subprocess
from collections.abc import Collection
from contextlib import closing, suppress

import docker
from docker.errors import APIError

from tests.support.namespaces import Namespace
from tests.support.testbed import BedSite
from workers.executors.base import LABEL

ENGINES_OWN = ("bridge", "host", "none")


def list_routers(site: BedSite) -> list[str]:
    """Return the ids of the running routers on a machine."""
    with closing(docker.APIClient(site.docker)) as engine:
        return [one["Id"] for one in engine.containers(filters={"label": f"{LABEL}.executor=router"})]


def read_private_keys(site: BedSite) -> set[str]:
    """Return the WireGuard keys that the routers of a machine use."""
    shown = []
    with closing(docker.DockerClient(site.docker)) as engine:
        for one in list_routers(site):
            with suppress(APIError):  # the node may be replacing it
                shown.append(engine.containers.get(one).exec_run("wg show all private-key"))
    return {one.output.decode().split()[-1] for one in shown if one.exit_code == 0 and one.output.strip()}


def list_leftovers(site: BedSite, keys: Collection[str] = ()) -> dict[str, list[str]]:
    """Return all that a machine with a fresh engine and without a site does not have, by kind."""
    machine = Namespace(site.netns)
    with closing(docker.APIClient(site.docker)) as engine:
        found = {
            "containers": [one["Names"][0] for one in engine.containers(all=True)],
            "networks": [one["Name"] for one in engine.networks() if one["Name"] not in ENGINES_OWN],
        }
    tables = [line for line in machine.run("nft", "list", "tables").splitlines() if "dms" in line]
    translations = [
        line for line in machine.run("iptables", "-t", "nat", "-S").splitlines() if "DNAT" in line
    ]
    found["rules"] = tables + translations
    found["ports"] = [line.split()[4] for line in machine.run("ss", "-Hlntu").splitlines()]
    found["keys"] = _files_with(site, keys)
    return {kind: names for kind, names in found.items() if names}


def _files_with(site: BedSite, keys: Collection[str]) -> list[str]:
    if not keys:
        return []
    # The folder above the home also has the engine's files.
    command = ["grep", "--recursive", "--devices=skip", "-lsF", "--file=-", str(site.home.parent)]
    done = subprocess.run(command, input="\n".join(keys), capture_output=True, text=True, timeout=120)
    return done.stdout.splitlines()
