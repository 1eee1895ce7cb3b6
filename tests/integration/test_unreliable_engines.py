"""A day's work on two sites whose engines lose and delay answers."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.test_late_is_not_dead import a_days_work
from tests.integration.test_late_is_not_dead import usual_patience as usual_patience
from tests.support.examples import is_soak
from tests.support.testbed import made
from tests.support.unreliable_engine import Faults, proxy_at

pytestmark = pytest.mark.timeout(3000)


def test_engines_that_lose_and_delay_answers_run_nothing_twice_and_keep_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("DMS_DOCKER_TIMEOUT_S", "10")
    faults, sites = Faults(delay_s=12), []
    with made("--nodes", "2") as bed, ExitStack() as proxies:
        for site in bed.sites:
            bed.cli("kill", site.name)
            real = proxies.enter_context(proxy_at(Path(site.docker.removeprefix("unix://")), faults))
            bed.cli("start", site.name)
            sites.append(replace(site, docker=f"unix://{real}"))
        faults.on = True
        a_days_work(sites, tmp_path, task_count=18 if is_soak() else 4)
    print(faults.made, faults.seen)
    assert min(faults.made["dropped"], faults.made["late"]) >= 5
