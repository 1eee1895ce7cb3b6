"""A site of the last release pools with today's in both roles, and one of 0.6 says what it lacks."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from docker import DockerClient

from tests.support.engine import connect_to_engine
from tests.support.folders import write_files
from tests.support.multisite.deployments import deploy, shut_down, write_ensemble
from tests.support.multisite.services import list_containers
from tests.support.multisite.updates import (
    apply_ensemble,
    list_ledger_lines,
    make_spread_ensemble,
    make_versioned_service,
    wait_until_settled,
)
from tests.support.python_jobs import PYTHON
from tests.support.releases import V0_6, V0_7, get_release_source
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms.local/base:1"
TRAIN = "import sys; open('steps', 'a').write('{0};'); print('has', open('steps').read()); sys.exit({0})"


def run_on(owner: BedSite, lender: BedSite, *arguments: str) -> tuple[int, str]:
    """Run a job at the lender; return the exit code and all output."""
    result = owner.cli(
        "run",
        "--yes",
        "--cpu",
        "0.1",
        "--ram",
        "64MiB",
        "--disk",
        "64MiB",
        "--on",
        lender.name,
        *arguments,
        check=False,
    )
    return result.returncode, result.stdout + result.stderr


class TestLastRelease:
    @pytest.fixture(scope="class")
    @classmethod
    def bed(cls) -> Iterator[Bed]:
        with create_testbed("--nodes", "2", "--release", f"{get_release_source(V0_7)}:1") as running:
            yield running

    @pytest.mark.parametrize("order", [1, -1], ids=["lends", "borrows"])
    def test_job_runs_and_shows_its_output(self, bed: Bed, order: int) -> None:
        code, output = run_on(*bed.sites[::order], IMAGE, "sh", "-c", "echo $((6 * 7))th")
        assert (code, "42th" in output) == (0, True), output

    @pytest.mark.parametrize("order", [1, -1], ids=["lends", "borrows"])
    def test_update_replaces_only_the_changed_service(self, bed: Bed, tmp_path: Path, order: int) -> None:
        owner, lender = bed.sites[::order]

        def write_version(number: int) -> str:
            tree = make_spread_ensemble(n=(lender, "ab"), m=(owner, "c"))
            tree["allocations"]["a"] = make_versioned_service(number)
            return write_ensemble(tmp_path, tree)

        key = deploy(owner, write_version(1))["id"]
        before = list_containers(bed, key)
        apply_ensemble(owner, key, write_version(2), "--wait")
        wait_until_settled(bed, key, a=lender, b=lender, c=owner)
        assert owner.cli("exec", key, "a", "--", "sh", "-c", "echo $V").stdout == "2\n"
        assert {name for name, ids in list_containers(bed, key).items() if ids == before[name]} == {"b", "c"}
        shut_down(owner, key)
        wait_for(lambda: not list_ledger_lines(lender), what="an empty ledger", timeout_s=60)

    @pytest.mark.parametrize("order", [1, -1], ids=["lends", "borrows"])
    def test_script_continues_and_sees_its_earlier_results(
        self, bed: Bed, tmp_path: Path, order: int
    ) -> None:
        owner, lender = bed.sites[::order]
        with closing(connect_to_engine()) as engine, closing(DockerClient(lender.docker)) as lent_engine:
            (image,) = lent_engine.images.load(engine.images.get(PYTHON.build()).save())
            image.tag(PYTHON.official)
        lender.cli("machines", "allow", "images", PYTHON.official)

        for exit_code, steps in ((3, "3;"), (0, "3;0;"), (0, "3;0;0;")):
            write_files(tmp_path, {"train.py": TRAIN.format(exit_code)})
            run = owner.cli("run", "--yes", "--on", lender.name, "train.py", folder=tmp_path, check=False)
            assert (run.returncode, run.stdout) == (exit_code, f"has {steps}\n"), run.stderr
            assert (tmp_path / "steps").read_text() == steps


class TestRelease06:
    @pytest.fixture(scope="class")
    @classmethod
    def bed(cls) -> Iterator[Bed]:
        with create_testbed("--nodes", "2", "--release", f"{get_release_source(V0_6)}:1") as running:
            yield running

    def test_lender_declines_a_script(self, bed: Bed, tmp_path: Path) -> None:
        owner, lender = bed.sites
        (tmp_path / "train.py").write_text("")
        code, output = run_on(owner, lender, str(tmp_path / "train.py"))
        assert code == 125
        assert f"the release of {lender.name} lacks the feature" in output
        assert f"ask the owner of {lender.name} to upgrade it" in output

    def test_results_wait_at_the_lender_until_its_upgrade(self, bed: Bed, tmp_path: Path) -> None:
        owner, lender = bed.sites
        options = ("--detach", "--name", "waiting", "--results", "/tmp/made")
        code, output = run_on(owner, lender, *options, IMAGE, "sh", "-c", "seq 500000 > /tmp/made")
        assert code == 0, output
        notice = "whole, until its site is upgraded"
        wait_for(lambda: notice in owner.cli("show", "waiting").stdout, what="the notice", timeout_s=60)

        bed.upgrade(lender)

        owner.cli("deployments", "wait", "waiting", "--results", f"/tmp/made:{tmp_path}/copy", timeout_s=180)
        assert (tmp_path / "copy").read_text().split() == [str(number) for number in range(1, 500_001)]
