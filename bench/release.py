"""This checkout against an earlier release, in turns: one container, fifty deployments of one, short tasks, and memory.

`--release` names it: a commit, a tag or a .tar.gz file. Both sites use the same packages and the same engine.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import docker

from bench import deploy_50, deploy_one, idle, nomad
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns
from capabilities.rules.version import is_version_at_least
from dmsweb.launch.assets import update_static_assets
from dmsweb.testbed.release import unpack

LAST_RELEASE = "037e08d"
TIME_BAR, MEMORY_BAR = 1.15, 1.5
# The goal for the processor time of a task refers to releases before 0.4.
TASK_BAR = 0.4
TASKS = next(work for work in nomad.WORKS if work.short)


def run() -> list[Result]:
    """Measure both in turns; the floor is the release."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as name:
        folder = Path(name)
        update_static_assets(lambda text: print(text, file=sys.stderr))
        unpack(os.environ.get("DMS_BENCH_RELEASE", LAST_RELEASE), folder / "code")
        # Its `up` installs its own browser libraries, and would write them through this link into ours.
        (folder / "code" / "static" / "vendor").unlink()
        sites = BenchSite(folder / "ours"), BenchSite(folder / "theirs", folder / "code")
        with sites[0], sites[1]:
            for site in sites:
                site.onboard()
                deploy_one.until_running(site)  # builds the image
            task_bar = TIME_BAR if is_version_at_least(_read_version(folder / "code"), "0.4.0") else TASK_BAR
            single_deployment = _in_turns(sites, deploy_one.ROUNDS, deploy_one.until_running)
            fifty = _in_turns(sites, deploy_50.ROUNDS, _fifty)
            task = _in_turns(sites, TASKS.rounds, _processor_ms)
        memory = _in_turns(sites, 1, _memory)
    return [
        Result.at_most(TIME_BAR, "release-one", *single_deployment, "s"),
        Result.at_most(TIME_BAR, "release-fifty", *fifty, "s"),
        Result.at_most(task_bar, "release-task", *task, "ms"),
        Result.at_most(MEMORY_BAR, "release-memory", *memory, "MB"),
    ]


def _read_version(code: Path) -> str:
    """Return the version of an unpacked release, or "" if it is too old to have it in today's place."""
    file = code / "capabilities" / "rules" / "version.py"
    match = re.search(r'^RELEASE\b.*"(.+)"', file.read_text(), re.MULTILINE) if file.exists() else None
    return match[1] if match else ""


def _fifty(site: BenchSite) -> float:
    return deploy_50.until_all_run(site, deploy_50.COUNT, 1)


def _processor_ms(site: BenchSite) -> float:
    """Return the processor time that the site takes for one of fifty short tasks."""
    before = idle.processor_s(site)
    with closing(docker.from_env()) as client:
        nomad.measure(client.api, TASKS, partial(nomad.on_site, site))
    return 1000 * (idle.processor_s(site) - before) / TASKS.deployments


def _memory(site: BenchSite) -> float:
    """Start the site alone: beside the other, its PSS would have only half of the libraries that both load."""
    with site:
        return idle.memory_at_rest_mb(site)


def _in_turns(
    sites: tuple[BenchSite, BenchSite], rounds: int, measure: Callable[[BenchSite], float]
) -> tuple[float, float]:
    return in_turns(rounds, {site.home.name: partial(measure, site) for site in sites})
