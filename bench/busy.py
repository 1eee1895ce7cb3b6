"""A page and a start while workloads use every core, against the same on the quiet machine.

Eight containers would each use every core. A start then takes 1.9 times as long. The figures are medians of three
rounds with version 1 control groups, where the site sets no weights.
"""

import json
import os
import statistics
import tempfile
import time
from pathlib import Path

import httpx

from bench.deploy_one import IMAGE, until_running
from bench.result import Result
from bench.site import BenchSite

ROUNDS, STARTS, PAGES = 3, 3, 20
BAR = 2.0


def _burners() -> str:
    """Return an ensemble of eight containers, each of which would use every core."""
    cores = os.cpu_count() or 1
    allocation = {
        "type": "service",
        "executor": "docker",
        "resources": {
            "cpu": {"cores": 0.1, "limit": "offer"},
            "ram": {"size": "32MiB"},
            "disk": {"size": "32MiB"},
        },
        "execution": {
            "type": "docker",
            "image": IMAGE,
            "cmd": ["sh", "-c", f"for n in $(seq {cores}); do while :; do :; done & done; wait"],
        },
        "replicas": 8,
    }
    return json.dumps(
        {"version": "V1", "allocations": {"burn": allocation}, "nodes": {"here": {"allocations": ["burn"]}}}
    )


def _times(site: BenchSite, browser: httpx.Client) -> tuple[float, float]:
    def page() -> float:
        began = time.perf_counter()
        browser.get(f"{site.url}/deployments/").raise_for_status()
        return time.perf_counter() - began

    pages = [page() for _ in range(PAGES)]
    return statistics.median(pages), statistics.median(until_running(site) for _ in range(STARTS))


def run() -> list[Result]:
    """Measure quiet and busy in turn, and return medians in seconds."""
    quiet, busy = [], []
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-") as home,
        BenchSite(Path(home)) as site,
        httpx.Client(trust_env=False, follow_redirects=True, timeout=60) as browser,
    ):
        site.onboard()
        site.log_in(browser)
        until_running(site)
        for _ in range(ROUNDS):
            quiet.append(_times(site, browser))
            key = json.loads(site.cli("deploy", "-f", "-", "--wait", "--json", stdin=_burners()))["id"]
            try:
                busy.append(_times(site, browser))
            finally:
                site.cli("stop", key, "--wait")
    (page, start), (quiet_page, quiet_start) = (
        map(statistics.median, zip(*one, strict=True)) for one in (busy, quiet)
    )
    return [
        Result.at_most(BAR, "busy-page", page, quiet_page, "s"),
        Result.at_most(BAR, "busy-start", start, quiet_start, "s"),
    ]
