"""A job with results keeps what release 0.5 kept, whichever of the two sites runs that release."""

from __future__ import annotations

import pytest

from tests.support.releases import V0_5, get_release_source
from tests.support.services import wait_for
from tests.support.testbed import create_testbed

pytestmark = pytest.mark.timeout(600)
# The first attempt waits to be interrupted. The next one finishes, if it finds the first one's results.
TRAINING = """
mkdir -p out; [ -e out/first ] && { echo continued > out/second; exit; }
touch out/first; echo waiting; trap 'exit 143' TERM; while sleep 1; do :; done
"""


@pytest.fixture(scope="module")
def bed():
    with create_testbed("--nodes", "2", "--release", f"{get_release_source(V0_5)}:1") as running:
        yield running


@pytest.mark.parametrize("owner_is_current", [True, False])
def test_evicted_job_continues_with_its_results(bed, tmp_path, owner_is_current):
    owner, lender = bed.sites if owner_is_current else reversed(bed.sites)
    (tmp_path / "train.sh").write_text(TRAINING)
    options = [
        "--name",
        "train",
        "--on",
        lender.name,
        "--cpu",
        "0.1",
        "--upload",
        str(tmp_path),
        "--results",
        "out",
    ]
    owner.cli("run", "--detach", *options, "dms.local/base:1", "sh", "train.sh")
    wait_for(
        lambda: "waiting" in owner.cli("logs", "train", check=False).stdout,
        what="the first attempt",
        timeout_s=120,
    )

    lender.cli("lending", "pause", "--now")
    wait_for(lambda: "taken it back" in owner.cli("show", "train").stdout, what="the eviction", timeout_s=120)
    lender.cli("lending", "resume")

    owner.cli("deployments", "wait", "train")
    copy = ["deployments", "cp", "train:/work/out", str(tmp_path)]
    wait_for(lambda: owner.cli(*copy, check=False).returncode == 0, what="the results", timeout_s=120)
    assert (tmp_path / "out/second").read_text() == "continued\n"
    events = owner.read("/events/", kind="notice")["items"]
    assert any(event.get("code") == "site_discards_results" for event in events) == owner_is_current
