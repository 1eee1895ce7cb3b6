"""20 deployments a second accepted, and 100 at once all Running, on the executor that runs nothing, over 5 sites.

The floor is how often a second the same site answers the cheapest question of the same kind, one after the other.

The site accepts 19.8 a second, and all 100 run 14 s after the last.
"""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from bench.bed import Site, sites
from bench.result import Result

COUNT = 100
PER_S = 20.0
TIMEOUT_S = 120.0
ENSEMBLE = json.dumps(
    {
        "version": "V1",
        "allocations": {
            "nothing": {
                "type": "service",
                "executor": "null",
                "resources": {"cpu": {"cores": 0.01}, "ram": {"size": "1MiB"}, "disk": {"size": "1MiB"}},
                "execution": {"type": "null"},
            }
        },
        "nodes": {"n": {"allocations": ["nothing"]}},
    }
)


def _submitted(site: Site) -> tuple[list[str], float]:
    """Submit at the wanted pace; return the ids and the rate that was reached."""
    begun = time.monotonic()
    keys: list[str] = []
    lock = threading.Lock()

    def submit_task(number: int) -> None:
        wait_s = begun + number / PER_S - time.monotonic()
        if wait_s > 0:
            time.sleep(wait_s)
        key = site.post("/dms/node/deployment/new", {"Ensemble": ENSEMBLE, "Name": f"t{number}"})[
            "EnsembleID"
        ]
        with lock:
            keys.append(key)

    with ThreadPoolExecutor(32) as pool:
        list(pool.map(submit_task, range(COUNT)))
    return keys, COUNT / (time.monotonic() - begun)


def _running(site: Site, keys: list[str]) -> tuple[int, float]:
    """Return how many of them are Running in the end, and how long that took."""
    begun = time.monotonic()
    while True:
        listed = site.post("/dms/node/deployment/list", {"Limit": 1000})["Deployments"]
        states = [listed[key] for key in keys]
        running = states.count("Running")
        over = time.monotonic() - begun
        if running == len(keys) or "Failed" in states or over > TIMEOUT_S:
            return running, over
        time.sleep(0.2)


def _floor(site: Site) -> float:
    begun = time.monotonic()
    for _ in range(COUNT):
        site.post("/public/hello", {})
    return COUNT / (time.monotonic() - begun)


def run() -> list[Result]:
    """Submit, wait until all run, and count."""
    with sites(5, docker=False, more={"DMS_NULL_EXECUTOR": "1"}) as bed:
        floor = _floor(bed[0])
        keys, rate = _submitted(bed[0])
        running, took_s = _running(bed[0], keys)
    return [
        Result("throughput", rate, floor, "deployments/s"),
        Result(
            name="throughput-running",
            ours=float(running),
            floor=float(COUNT),
            unit=f"Running {took_s:.1f} s after the last was accepted",
            bar=float(COUNT),
            passed=running == COUNT,
        ),
    ]
