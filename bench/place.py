"""A 3-node ensemble over 5 sites, images local: accepted to Running, and what of it is not the containers' start.

The floor is the same three containers started at once by `docker run -d`, one on each of three of the engines.
It lacks the private network that the sites build between them. `place-one` needs none: it is one container on one other
site, beside `docker run -d` on that site's engine. DMS_BENCH_FIGURES=place-one measures only that, with two sites.

The three containers run after 3.9 s, and the floor is 0.49 s.
"""

import json
import os
import statistics
import subprocess
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial

from bench.bed import Site, sites
from bench.nomad import chosen
from bench.result import Result
from bench.turns import in_turns

ROUNDS = 10
FIGURES = ("place-one", "place")
# After an end, the other site passes the network on and reloads its firewall. No measurement should overlap that.
PAUSE_S = 1.0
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


def _ours(site: Site, ensemble: Mapping[str, object]) -> float:
    document = site.post("/dms/node/deployment/new", {"Ensemble": json.dumps(ensemble)})
    key = document["EnsembleID"]
    info = site.reached(key, {"Running"})
    moments = {event["data"].get("to"): event["at"] for event in info["Events"] if event["kind"] == "status"}
    begun, ended = moments["Preparing"], moments["Running"]
    site.post("/dms/node/deployment/shutdown", {"ID": key})
    site.reached(key, {"Completed"})
    time.sleep(PAUSE_S)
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


def _measure_one_container(home: Site, other: Site) -> Result:
    ensemble = {
        "version": "V1",
        "allocations": {"a": SLEEPER},
        "nodes": {"n": {"allocations": ["a"], "peer": other.peer_id}},
    }
    _ours(home, ensemble)  # builds the image, and verifies the firewall
    turns = {"ours": partial(_ours, home, ensemble), "docker run": partial(_floor, [other.docker])}
    return Result("place-one", *in_turns(ROUNDS, turns), "s")


def _measure_three_containers(bed: list[Site]) -> list[Result]:
    _ours(bed[0], ENSEMBLE)  # builds the image where it lands
    _ours(bed[0], ENSEMBLE)
    pairs = [(_ours(bed[0], ENSEMBLE), _floor([site.docker for site in bed[:3]])) for _ in range(ROUNDS)]
    ours = statistics.median(pair[0] for pair in pairs)
    floor = statistics.median(pair[1] for pair in pairs)
    beyond = statistics.median(pair[0] - pair[1] for pair in pairs)
    return [Result("place", ours, floor, "s"), Result("place-beyond-starts", beyond, floor, "s")]


def run() -> list[Result]:
    """Measure each figure and its floor in turns; medians in seconds."""
    figures = chosen(os.environ.get("DMS_BENCH_FIGURES", ""), FIGURES)
    results = []
    with sites(5 if "place" in figures else 2, docker=True) as bed:
        for site in bed:
            site.post("/dms/node/hardware/usage", {})
        if "place-one" in figures:
            results.append(_measure_one_container(bed[0], bed[1]))
        if "place" in figures:
            results += _measure_three_containers(bed)
    return results
