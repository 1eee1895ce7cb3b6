"""One page of the REST list, with fifty tasks that have really run. The floor is the same request to a release.

A request takes 45 ms, which is 0.71 of the time of release 0.4 and misses the bar. More than half of the time is in the
serializer, and a third in reading the rows.
"""

import statistics
import time
from contextlib import closing
from functools import partial

import docker
import httpx

from bench import deploy_one, nomad
from bench.release import TASKS, prepare_sites
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns

BAR = 0.6
ROUNDS, REQUESTS_PER_ROUND = 6, 20
PATHS = {
    "rest-list": "/api/v1/deployments/",
    "rest-list-filtered": "/api/v1/deployments/?status=Completed",
}


def run() -> list[Result]:
    """Run the tasks on both sites, and then ask for their lists in turns."""
    with prepare_sites() as sites, sites[0], sites[1], closing(docker.from_env()) as engine:
        for site in sites:
            site.onboard()
            deploy_one.until_running(site)  # builds the image
            nomad.measure(engine.api, TASKS, partial(nomad.on_site, site))
        results = []
        for name, path in PATHS.items():
            turns = {site.home.name: partial(_measure_median_ms, site, path) for site in sites}
            results.append(Result.at_most(BAR, name, *in_turns(ROUNDS, turns), "ms"))
        return results


def _measure_median_ms(site: BenchSite, path: str) -> float:
    durations = []
    headers = {"Authorization": f"Bearer {site.token}"}
    with httpx.Client(base_url=site.url, headers=headers, trust_env=False) as client:
        for _ in range(REQUESTS_PER_ROUND):
            started = time.perf_counter()
            response = client.get(path)
            durations.append(time.perf_counter() - started)
            if len(response.raise_for_status().json()["items"]) != TASKS.deployments:
                raise RuntimeError(f"{path} does not list {TASKS.deployments} deployments")
    return 1000 * statistics.median(durations)
