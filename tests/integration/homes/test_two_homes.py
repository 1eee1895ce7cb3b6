"""The README's commands run a job in another home. The other modules here have the longer cases."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.connections import pool_sites
from tests.support.testbed import create_testbed


@pytest.mark.ci
@pytest.mark.timeout(300)
def test_job_with_upload_and_results_runs_in_another_home(tmp_path: Path) -> None:
    (tmp_path / "input").write_text("from the laptop")
    with create_testbed("--homes", "nat,symmetric") as bed:
        laptop, lender = bed.sites
        lender.cli("machines", "onboard")
        pool_sites(lender, laptop)

        files = ("--upload", str(tmp_path), "--results", f"output:{tmp_path / 'output'}")
        laptop.cli("run", *files, "dms.local/base:1", "cp", "input", "output")

    assert (tmp_path / "output").read_text() == "from the laptop"
