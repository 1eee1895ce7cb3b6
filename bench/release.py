"""This checkout against an earlier release, in turns: one container, fifty deployments of one, and short tasks.

`--release` names it: a commit, a tag or a .tar.gz file. It runs with its own packages, on the same engine.

A run takes five to twelve minutes, and the release installs its browser libraries with npm.

    figure           measures                                                             ratio to release 0.6
    release-one      median time from submitting one container to Running                 0.97
    release-fifty    median time until fifty deployments of one container all run         0.98
    release-task     processor time of all processes for one of fifty short tasks         0.88

Django takes half of a task's processor time to build queries, and no single call stands out.
"""

import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import docker

from bench import deploy_50, deploy_one, idle, nomad
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns
from dmsweb.launch.assets import update_static_assets
from dmsweb.testbed.release import unpack

LAST_RELEASE = "0ec8b6f40"
BAR = 1.1
TASKS = next(work for work in nomad.WORKS if work.short)


@contextmanager
def prepare_sites() -> Iterator[tuple[BenchSite, BenchSite]]:
    """Provide a site of this checkout and one of the release. Neither is started."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as name:
        folder = Path(name)
        update_static_assets(lambda text: print(text, file=sys.stderr))
        unpack(os.environ.get("DMS_BENCH_RELEASE", LAST_RELEASE), folder / "code")
        yield BenchSite(folder / "ours"), BenchSite(folder / "theirs", folder / "code")


def run() -> list[Result]:
    """Measure both in turns; the floor is the release."""
    with prepare_sites() as sites, sites[0], sites[1]:
        for site in sites:
            site.onboard()
            deploy_one.until_running(site)  # builds the image
        single_deployment = _in_turns(sites, deploy_one.ROUNDS, deploy_one.until_running)
        fifty = _in_turns(sites, deploy_50.ROUNDS, _fifty)
        task = _in_turns(sites, TASKS.rounds, _processor_ms)
    return [
        Result.at_most(BAR, "release-one", *single_deployment, "s"),
        Result.at_most(BAR, "release-fifty", *fifty, "s"),
        Result.at_most(BAR, "release-task", *task, "ms"),
    ]


def _fifty(site: BenchSite) -> float:
    return deploy_50.until_all_run(site, deploy_50.COUNT, 1)


def _processor_ms(site: BenchSite) -> float:
    """Return the processor time that the site takes for one of fifty short tasks."""
    before = idle.processor_s(site)
    with closing(docker.from_env()) as client:
        nomad.measure(client.api, TASKS, partial(nomad.on_site, site))
    return 1000 * (idle.processor_s(site) - before) / TASKS.deployments


def _in_turns(
    sites: tuple[BenchSite, BenchSite], rounds: int, measure: Callable[[BenchSite], float]
) -> tuple[float, float]:
    return in_turns(rounds, {site.home.name: partial(measure, site) for site in sites})
