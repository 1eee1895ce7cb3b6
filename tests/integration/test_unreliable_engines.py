"""A day's work on two sites whose engines lose and delay answers."""

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.examples import is_soak
from tests.support.multisite.daily_work import run_daily_work
from tests.support.multisite.daily_work import usual_patience as usual_patience
from tests.support.testbed import create_testbed
from tests.support.unreliable_engine import Faults, run_unreliable_proxy

pytestmark = pytest.mark.timeout(3000)


def test_engines_that_lose_and_delay_answers_run_nothing_twice_and_keep_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("DMS_DOCKER_TIMEOUT_S", "10")
    faults, sites = Faults(delay_s=12), []
    with create_testbed("--nodes", "2") as bed, ExitStack() as proxies:
        for site in bed.sites:
            bed.cli("kill", site.name)
            real = proxies.enter_context(
                run_unreliable_proxy(Path(site.docker.removeprefix("unix://")), faults)
            )
            bed.cli("start", site.name)
            sites.append(replace(site, docker=f"unix://{real}"))
        faults.on = True
        run_daily_work(sites, tmp_path, task_count=18 if is_soak() else 4)
    print(faults.made, faults.seen)
    assert min(faults.made["dropped"], faults.made["late"]) >= 5
