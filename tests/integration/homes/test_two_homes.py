"""The README's commands run a job in another home, on machines that have only the programs which it asks for.

The other modules here have the longer cases.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dmsweb.home import Home
from dmsweb.launch.processes.table import find_supervisor_pid
from tests.support.connections import pool_sites
from tests.support.testbed import BedSite, create_testbed


def list_visible_programs(site: BedSite, *names: str) -> set[str]:
    """Return those of the programs that the site's processes can find in any of the usual folders."""
    root = Path(f"/proc/{find_supervisor_pid(Home(site.home))}/root")
    return {
        name for name in names for folder in ("usr/bin", "usr/sbin") if os.path.lexists(root / folder / name)
    }


@pytest.mark.ci
@pytest.mark.timeout(300)
def test_job_with_upload_and_results_runs_in_another_home(tmp_path: Path) -> None:
    (tmp_path / "input").write_text("from the laptop")
    with create_testbed("--homes", "nat,symmetric", "--bare") as bed:
        laptop, lender = bed.sites
        assert list_visible_programs(lender, "sh", "nft", "busybox", "redis-server", "git", "dnsmasq") == {
            "sh",
            "nft",
        }
        lender.cli("machines", "onboard")
        pool_sites(lender, laptop)

        files = ("--upload", str(tmp_path), "--results", f"output:{tmp_path / 'output'}")
        laptop.cli("run", *files, "dms.local/base:1", "cp", "input", "output")

    assert (tmp_path / "output").read_text() == "from the laptop"
