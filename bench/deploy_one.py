"""One container, image local, one node: from sending the POST to the Running event, against `docker run -d`."""

import shutil
import statistics
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path

from bench.result import Result
from bench.site import BenchSite

ROUNDS = 10
BAR = 1.3
IMAGE = "dms.local/base:1"
ENSEMBLE = f"""
version: "V1"
allocations:
  sleeper:
    type: service
    executor: docker
    resources: {{cpu: {{cores: 0.1}}, ram: {{size: 64MiB}}, disk: {{size: 64MiB}}}}
    execution: {{type: docker, image: "{IMAGE}", cmd: ["sleep", "600"]}}
nodes:
  here: {{allocations: [sleeper]}}
"""


def until_running(site: BenchSite) -> float:
    """Return how long one container takes; shut it down."""
    begun = time.time()
    deployment = site.post("/dms/node/deployment/new", {"Ensemble": ENSEMBLE})["EnsembleID"]
    info = site.wait(deployment, {"Running"})
    moments = [event["at"] for event in info["Events"] if event["data"].get("to") == "Running"]
    took = datetime.fromisoformat(moments[0]).timestamp() - begun
    site.post("/dms/node/deployment/shutdown", {"ID": deployment})
    site.wait(deployment, {"Completed"})
    return took


def _docker_run() -> float:
    limits = ["--memory", "64m", "--cpus", "0.1"]
    begun = time.perf_counter()
    container = subprocess.run(
        ["docker", "run", "-d", *limits, IMAGE, "sleep", "600"], check=True, capture_output=True, text=True
    ).stdout.strip()
    took = time.perf_counter() - begun
    subprocess.run(["docker", "rm", "-f", container], check=True, capture_output=True)
    return took


def run() -> list[Result]:
    """Measure both in turn and return medians in seconds."""
    home = Path(tempfile.mkdtemp(prefix="dms-bench-"))
    try:
        with BenchSite(home) as site:
            site.onboard()
            until_running(site)  # builds the image
            pairs = [(until_running(site), _docker_run()) for _ in range(ROUNDS)]
    finally:
        shutil.rmtree(home, ignore_errors=True)
    ours = statistics.median(pair[0] for pair in pairs)
    floor = statistics.median(pair[1] for pair in pairs)
    return [Result.at_most(BAR, "deploy-one", ours, floor, "s")]
