"""Fifty containers, image local, one node: from sending the POST until all run, against 50 bare starts and Swarm.

`deploy-50` is one deployment of 50 allocations, `deploy-50-apart` 50 deployments of one allocation each, sent at once.
The floor is 50 times create and start by the Docker SDK on 8 threads, Swarm a service of 50 replicas. All in turn, on
one engine of the bench's own, which takes root and dockerd. Everybody gets the same: limits, as what starts a container
runs within its CPU limit already, so that a small one decides how long that takes; and a network in which names
are resolved, one a deployment, which costs the engine as much again. What 50 containers take on the default bridge,
where they do not find each other, is told beside it.

    medians of three rounds   the site   the SDK   Swarm
    one deployment            9.8 s      9.5 s     15.3 s
    fifty deployments         12.8 s     11.1 s
"""

import itertools
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from typing import Any

from bench.deploy_one import IMAGE
from bench.result import Result
from bench.site import BenchSite
from bench.swarm import Swarm

COUNT = 50
THREADS = 8
ROUNDS = 3
BAR_RATIO = 1.25
CORES = 0.02
RAM_MIB = 64
MEBIBYTE = 1 << 20
PATIENCE_S = 300.0
# Ends at once when it is told to.
COMMAND = ["sh", "-c", "trap exit TERM; sleep 600 & wait"]
# Each bare run has network names and addresses of its own, because a network of an earlier run may remain.
BLOCKS = itertools.count(100)


def build_ensemble(count: int) -> str:
    allocation = {
        "type": "service",
        "executor": "docker",
        "resources": {
            "cpu": {"cores": CORES},
            "ram": {"size": f"{RAM_MIB}MiB"},
            "disk": {"size": "64MiB"},
        },
        "execution": {"type": "docker", "image": IMAGE, "cmd": COMMAND},
    }
    names = [f"sleeper{number}" for number in range(count)]
    return json.dumps(
        {"allocations": dict.fromkeys(names, allocation), "nodes": {"here": {"allocations": names}}}
    )


def _running_at(info: dict[str, Any]) -> float:
    moments = [event["at"] for event in info["Events"] if event["data"].get("to") == "Running"]
    return datetime.fromisoformat(moments[0]).timestamp()


def all_running(site: BenchSite, deployments: list[str]) -> float:
    """Return when the last of these began to run.

    Nobody watches the bare starts, so one short list a second watches these. The timelines are read afterwards.
    """
    limit = time.monotonic() + PATIENCE_S
    starting = {"Status": ["Preparing", "Committing", "Provisioning"], "Limit": 1}
    while site.post("/dms/node/deployment/list", starting)["Deployments"] and time.monotonic() < limit:
        time.sleep(1)
    responses = [site.post("/dms/node/deployment/info", {"ID": deployment}) for deployment in deployments]
    for deployment, info in zip(deployments, responses, strict=True):
        if info["Status"] != "Running":
            raise RuntimeError(f"{deployment} is {info['Status']}: {info['Reason']}")
    return max(map(_running_at, responses))


def until_all_run(site: BenchSite, count: int, each: int) -> float:
    """Return how long `count` deployments of `each` containers take."""
    body = {"Ensemble": build_ensemble(each), "DeadlineSeconds": PATIENCE_S}
    begun = time.time()
    with ThreadPoolExecutor(THREADS) as pool:
        answers = list(pool.map(lambda _: site.post("/dms/node/deployment/new", body), range(count)))
    deployments = [answer["EnsembleID"] for answer in answers]
    took = all_running(site, deployments) - begun
    for deployment in deployments:
        site.post("/dms/node/deployment/shutdown", {"ID": deployment})
    for deployment in deployments:
        site.wait(deployment, {"Completed"})
    return took


def _bare(networks: int) -> float:
    """Return how long 50 containers take by the SDK alone, spread over `networks`; 0: on the default bridge."""
    import docker

    client = docker.from_env(max_pool_size=THREADS)
    block = next(BLOCKS)

    def connect(number: int) -> None:
        pools = [docker.types.IPAMPool(subnet=f"10.{block}.{number}.0/24")]
        client.api.create_network(f"bare-{block}-{number}", ipam=docker.types.IPAMConfig(pool_configs=pools))

    def start(number: int) -> str:
        name = f"bare-{block}-{number % networks}" if networks else "bridge"
        if networks == COUNT:
            connect(number)
        host = client.api.create_host_config(
            network_mode=name, mem_limit=RAM_MIB * MEBIBYTE, nano_cpus=int(CORES * 1e9)
        )
        made: str = client.api.create_container(IMAGE, COMMAND, host_config=host)["Id"]
        client.api.start(made)
        return made

    begun = time.perf_counter()
    if networks == 1:
        connect(0)
    with ThreadPoolExecutor(THREADS) as pool:
        made = list(pool.map(start, range(COUNT)))
    took = time.perf_counter() - begun
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(lambda key: client.api.remove_container(key, force=True), made))
    for number in range(networks):
        try:
            client.api.remove_network(f"bare-{block}-{number}")
        except docker.errors.APIError as error:
            # A busy engine may miscount the containers of a network (moby issue 42119).
            # That network stays until the bench deletes its engine.
            if "active endpoints" not in str(error):
                raise
    client.close()
    return took


def run() -> list[Result]:
    """Measure all in turn on one engine and return medians in seconds."""
    home = Path(tempfile.mkdtemp(prefix="dms-bench-"))
    taken: dict[str, list[float]] = {}
    try:
        with Swarm() as engine:
            os.environ["DOCKER_HOST"] = engine.address
            with BenchSite(home) as site:
                site.onboard()
                until_all_run(site, 1, 1)  # builds the image
                ways: dict[str, Callable[[], float]] = {
                    "bridge": lambda: _bare(0),
                    "bare": lambda: _bare(1),
                    "bare-apart": lambda: _bare(COUNT),
                    "together": lambda: until_all_run(site, 1, COUNT),
                    "apart": lambda: until_all_run(site, COUNT, 1),
                    "swarm": lambda: engine.service(COUNT, IMAGE, COMMAND, cpu=CORES, ram=f"{RAM_MIB}m"),
                }
                for _ in range(ROUNDS):
                    for name, way in ways.items():
                        taken.setdefault(name, []).append(way())
                        print(f"{name}: {taken[name][-1]:.2f} s", file=sys.stderr, flush=True)
    finally:
        shutil.rmtree(home, ignore_errors=True)
    names = ("together", "apart", "bare", "bare-apart", "swarm")
    together, apart, bare, bare_apart, swarm = (statistics.median(taken[name]) for name in names)
    return [
        Result.at_most(BAR_RATIO, "deploy-50", together, bare, "s"),
        Result.at_most(BAR_RATIO, "deploy-50-apart", apart, bare_apart, "s"),
        Result.at_most(1.0, "deploy-50-swarm", together, swarm, "s"),
    ]
