"""A day's work on two sites that are starved of processor time. It all ends right."""

import os
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from tests.support.examples import is_soak
from tests.support.live.operations import get_process
from tests.support.multisite.daily_work import CHORES, run_daily_work, usual_patience
from tests.support.rotation import choose_cases
from tests.support.testbed import create_testbed
from workers.executors.process import cgroups

__all__ = ["usual_patience"]

pytestmark = pytest.mark.timeout(3000)


def test_two_sites_with_a_tenth_of_a_core_each_finish_everything(tmp_path):
    with ExitStack() as groups, create_testbed("--nodes", "2") as bed:
        for site in bed.sites:
            limits = {"ram_bytes": 4 << 30, "pids": 4096, "cpu_centicores": 10}
            group = cgroups.CgroupManager(f"test{os.getpid()}").create(site.name, **limits)
            groups.callback(cgroups.remove_cgroups, group.folders)
            supervisor = psutil.Process(get_process(site, "supervisor")["pid"])
            for one in (supervisor, *supervisor.children(recursive=True)):
                with suppress(ProcessLookupError):  # a short helper
                    for file in group.procs_files:
                        Path(file).write_text(str(one.pid))
        if is_soak():
            run_daily_work(bed.sites, tmp_path, task_count=18)
        else:
            run_daily_work(bed.sites, tmp_path, task_count=2, chores=choose_cases(CHORES, 1))
