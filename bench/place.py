"""A 3-node ensemble over 5 sites, images local: accepted to Running, and what of it is not the containers' start.

The floor is the same three containers started at once by `docker run -d`, one on each of three of the engines.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from bench.bed import Site, sites
from bench.result import Result

ROUNDS = 10
IMAGE = "dms.local/base:1"
SLEEPER = {
    "type": "service",
    "executor": "docker",
    "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
    "execution": {"type": "docker", "image": IMAGE, "cmd": ["sleep", "600"]},
}
ENSEMBLE = {
    "version": "V1",
    "spread": True,
    "allocations": {f"a{n}": SLEEPER for n in range(3)},
    "nodes": {f"n{n}": {"allocations": [f"a{n}"]} for n in range(3)},
}


def _ours(site: Site) -> float:
    document = site.post("/dms/node/deployment/new", {"Ensemble": json.dumps(ENSEMBLE)})
    key = document["EnsembleID"]
    info = site.reached(key, {"Running"})
    moments = {event["data"].get("to"): event["at"] for event in info["Events"] if event["kind"] == "status"}
    begun, ended = moments["Preparing"], moments["Running"]
    site.post("/dms/node/deployment/shutdown", {"ID": key})
    site.reached(key, {"Completed"})
    return (datetime.fromisoformat(ended) - datetime.fromisoformat(begun)).total_seconds()


def _docker_run(engine: str) -> str:
    command = ["docker", "-H", engine, "run", "-d", "--memory", "64m", "--cpus", "0.1", IMAGE, "sleep", "600"]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def _floor(engines: list[str]) -> float:
    begun = time.perf_counter()
    with ThreadPoolExecutor(len(engines)) as pool:
        made = list(pool.map(_docker_run, engines))
    took = time.perf_counter() - begun
    for engine, container in zip(engines, made, strict=True):
        subprocess.run(["docker", "-H", engine, "rm", "-f", container], check=True, capture_output=True)
    return took


def run() -> list[Result]:
    """Measure both in turn; medians in seconds."""
    with sites(5, docker=True) as bed:
        for site in bed:
            site.post("/dms/node/hardware/usage", {})
        _ours(bed[0])  # builds the image where it lands
        _ours(bed[0])
        pairs = [(_ours(bed[0]), _floor([site.docker for site in bed[:3]])) for _ in range(ROUNDS)]
    ours = statistics.median(pair[0] for pair in pairs)
    floor = statistics.median(pair[1] for pair in pairs)
    beyond = statistics.median(pair[0] - pair[1] for pair in pairs)
    return [Result("place", ours, floor, "s"), Result("place-beyond-starts", beyond, floor, "s")]
