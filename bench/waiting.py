"""The queries of the web process during `run --rm`, in this checkout and in a release, in turns.

Each site is used through its own command line. `waiting-run` is a command that ends at once, and `waiting-quiet` one
that is silent for ten seconds.

The first costs 147 queries and misses its bar; about half of them create and delete the deployment. The second costs
174. Both are medians of five runs.
"""

import os
import shutil
from functools import partial
from pathlib import Path

from bench.release import prepare_sites
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns

ROUNDS = 5
QUERIES_BAR = 130


def run() -> list[Result]:
    """Count on both sites; the floor is the release."""
    with prepare_sites() as (ours, released):
        assert released.code is not None
        (released.code / "bench").mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name("query_settings.py"), released.code / "bench")
        os.environ["DJANGO_SETTINGS_MODULE"] = "bench.query_settings"

        def compare(rounds: int, *command: str) -> tuple[float, float]:
            return in_turns(
                rounds, {site.home.name: partial(count_queries, site, *command) for site in (ours, released)}
            )

        with ours, released:
            for site in (ours, released):
                site.onboard()
                count_queries(site, "true")  # builds the image, and fills the caches
            queries, floor = compare(ROUNDS, "true")
            quiet = compare(1, "sleep", "10")
    return [
        Result("waiting-run", queries, floor, "queries", QUERIES_BAR, queries <= QUERIES_BAR),
        Result("waiting-quiet", *quiet, "queries"),
    ]


def count_queries(site: BenchSite, *command: str) -> float:
    """Return the number of queries that the web process makes while `run --rm` runs a command."""
    log = site.home / "log" / "queries.log"
    log.unlink(missing_ok=True)
    site.cli("run", "--rm", "dms.local/base:1", *command, stdin="")
    return len(log.read_bytes().splitlines())
