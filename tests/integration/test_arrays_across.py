"""An array over three real sites, one of which dies."""

import json
import os
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.support.examples import is_soak
from tests.support.multisite.deployments import is_idle
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite

pytestmark = pytest.mark.timeout(3600)
COUNT = int(os.environ.get("DMS_ARRAY_TASKS", "200" if is_soak() else "20"))
INFO = "/dms/node/deployment/info/array"
# Each run draws a mark, so a log and a result of two different runs cannot pass for one. Nine slow tasks fill all three
# sites. So each site finishes some of the first nine, and the second nine leave time to kill one.
SCRIPT = """
echo "$(cat word) $DMS_ARRAY_INDEX $(cat /proc/sys/kernel/random/uuid)" | tee out
if [ "$DMS_ARRAY_INDEX" -lt 18 ]; then sleep 45; fi
"""


def tasks(site: BedSite, *states: str) -> list[dict[str, Any]]:
    return list(site.ask(INFO, ID="wide", States=list(states), Limit=1000)["Tasks"])


def test_every_index_has_its_result_once_although_a_site_dies(idle: Bed, tmp_path: Path) -> None:
    home, dying, _ = idle.sites
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "word").write_text("brought")
    options = ("--array", f"0-{COUNT - 1}%9", "--name", "wide", "--cpu", "0.3", "--ram", "64MiB", "--detach")
    files = ("--upload", str(tmp_path / "work"), "--results", "out")
    home.cli("run", *options, *files, "dms.local/base:1", "--", "sh", "-c", SCRIPT)

    def busy() -> bool:
        if not any(one["Machine"] == dying.name for one in tasks(home, "done")):
            return False
        there = [one for one in tasks(home, "running") if one["Machine"] == dying.name and one["Index"] >= 9]
        return any(home.read(f"/deployments/{one['Deployment']}/")["status"] == "Running" for one in there)

    wait_for(busy, what="a result and a task on the site that is to die", timeout_s=300, every_s=0.3)
    idle.cli("kill", dying.name, "--machine")
    into = tmp_path / "back"
    ended = home.json("array", "wait", "wide", "--into", str(into), timeout_s=3000)

    assert (ended["State"], ended["Done"]) == ("completed", COUNT)
    assert sorted(path.name for path in into.iterdir()) == sorted(map(str, range(COUNT)))
    for index in range(COUNT):
        result = (into / str(index) / "results" / "out").read_text()
        assert result.split()[:2] == ["brought", str(index)]
        assert (into / str(index) / "stdout.log").read_text() == result
    records = [json.loads(path.read_text()) for path in into.glob("*/task.json")]
    assert len({one["Machine"] for one in records}) == 3
    before = tasks(home)
    tries = Counter((one["Machine"], one["Tries"]) for one in before)
    print(tries)
    assert {count for _, count in tries} == {1, 2}

    idle.mend()
    for site in idle.sites:
        wait_for(lambda site=site: is_idle(site), what=f"nothing to run on {site.name}", timeout_s=180)
    assert tasks(home) == before, "what the site says after its return changes no result"
    home.cli("array", "delete", "wide")
