"""`exec` and `ssh` in a failed or stopped job, on the site's own machine and on a lender's."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.folders import write_files
from tests.support.live.gpu_lending import IMAGE, lend_machine
from tests.support.live.ssh import Computer
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.timeout(600)
TRAIN = """
mkdir -p out; echo start >>out/starts
[ -e out/broken.pt ] && exit 4
[ -e out/good.pt ] && echo "continues with $(ls out | xargs) at start $(wc -l <out/starts)" && exit 0
echo whole >out/good.pt; echo half >out/broken.pt; echo crashed; exit 3
"""


@pytest.fixture(scope="module")
def sites() -> Iterator[dict[str, Site]]:
    require("docker")
    with lend_machine({"DMS_JOB_SHELL_LEFT_S": "5", "DMS_JOB_AWAY_S": "20"}) as (lender, borrower):
        borrower.cli("machines", "offboard", "--yes", check=False)
        yield {"own": lender, "lent": borrower}


def run_job(site: Site, folder: Path, name: str, script: str, *more: str) -> None:
    write_files(folder, {"train.sh": script})
    options = ("--yes", "--detach", "--name", name, "--upload", str(folder), *more)
    site.cli("run", *options, IMAGE, "sh", "train.sh")


def wait_for_status(site: Site, name: str, status: str) -> None:
    wait_for(
        lambda: site.json("show", name)["status"] == status,
        what=f"{name}: {status}",
        timeout_s=120,
        every_s=1,
    )


@pytest.mark.parametrize("machine", rotate(["own", "lent"], 1, others=pytest.mark.soak))
def test_job_continues_without_the_checkpoint_deleted_in_its_shell(
    sites: dict[str, Site], machine: str, tmp_path: Path
) -> None:
    site = sites[machine]
    run_job(site, tmp_path / "lab", "train", TRAIN)
    wait_for_status(site, "train", "Failed")
    before = site.json("show", "train")

    assert site.cli("exec", "train", "cat", "train.sh", "out/broken.pt").stdout == f"{TRAIN}half\n"
    Computer.of(site, tmp_path).run("dms", "ssh", "train", "--", "rm /work/out/broken.pt")

    after = site.json("show", "train")
    assert (after["status"], after["reason"]) == ("Failed", before["reason"])
    assert (after["allocations"][0]["attempt"], after["allocations"][0]["exit_code"]) == (1, 3)
    assert site.cli("logs", "train").stdout.endswith("crashed\n")

    run_job(site, tmp_path / "lab", "train", TRAIN.replace("continues", "fixed code continues"))
    log = site.cli("deployments", "wait", "train", "--attach").stdout
    assert "fixed code continues with good.pt starts at start 2" in log
    site.cli("deployments", "cp", "--attempt", "1", "train:/work/out/broken.pt", str(tmp_path / "kept"))
    assert (tmp_path / "kept").read_text() == "half\n"


# In the other order, so that a run has a shell on each machine.
@pytest.mark.parametrize("machine", rotate(["lent", "own"], 1, others=pytest.mark.soak))
def test_stopped_job_starts_empty_after_its_only_result_was_deleted(
    sites: dict[str, Site], machine: str, tmp_path: Path
) -> None:
    site = sites[machine]
    script = "[ -e model.pt ] && exit 4; echo empty; echo half >model.pt; sleep 600"
    run_job(site, tmp_path, "only", script, "--results", "model.pt")
    wait_for(lambda: "empty" in site.cli("logs", "only", check=False).stdout, what="its output", every_s=1)
    site.cli("stop", "only")
    wait_for_status(site, "only", "Completed")

    site.cli("exec", "only", "rm", "model.pt")
    if machine == "own":
        wait_for_status(site, "only-shell", "Completed")  # nobody uses it
    else:
        site.cli("stop", "only-shell")

    assert site.cli("exec", "only", "ls").stdout == "train.sh\n"
    assert site.json("show", "only")["outcome"] == "stopped"
    site.cli("start", "only")
    wait_for(
        lambda: "empty" in site.cli("logs", "only", "--attempt", "2", check=False).stdout,
        what="its output",
        every_s=1,
    )
    site.cli("stop", "only")


def test_lender_ends_the_shell_of_an_offline_site_and_keeps_its_changes(
    sites: dict[str, Site], tmp_path: Path
) -> None:
    lender, site = sites["own"], sites["lent"]
    run_job(site, tmp_path, "night", TRAIN)
    wait_for_status(site, "night", "Failed")
    site.cli("exec", "night", "rm", "out/broken.pt")
    shell_id = site.json("show", "night-shell")["id"]

    site.cli("down")
    wait_for(
        lambda: all(row["status"] != "running" for row in lender.json("show", shell_id)["allocations"]),
        what="the end of the shell",
        timeout_s=120,
        every_s=2,
    )
    site.up()

    wait_for(
        lambda: site.cli("start", "night", check=False).returncode == 0,
        what="the start",
        every_s=2,
    )
    assert "continues with good.pt starts at" in site.cli("deployments", "wait", "night", "--attach").stdout
