"""What earlier releases promised: their homes open whole, and programs written against them keep running.

The shared data holds a folder of each release, whose program `check` does all of it against a checkout.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.require import ROOT, require

CHECK_S = 1500
# Every change is checked against the last release. The earlier ones wait for the long run.
RELEASES = ["5627d4a", pytest.param("8546801", marks=pytest.mark.long)]


@pytest.mark.timeout(CHECK_S + 60)
@pytest.mark.parametrize("release", RELEASES)
def test_every_promise_of_a_release_is_kept(release: str) -> None:
    shared = require("shared")
    for name in ("docker", "assets"):
        require(name)
    # The site that this process belongs to is none of its business.
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("DMS_", "DATABASE_"))
    }
    done = subprocess.run(
        [Path(shared, "released", release, "check"), ROOT],
        env=environment | {"DMS_FIREWALL": "off"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=CHECK_S,
        check=False,
    )
    wrong = "\n".join(line for line in done.stdout.splitlines() if not line.startswith("ok "))
    assert done.returncode == 0, wrong[-8000:]
