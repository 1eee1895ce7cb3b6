"""Run the checks that come with an earlier release."""

import os
import subprocess

from tests.support.home import ROOT_VARIABLE
from tests.support.releases import get_release_kit
from tests.support.require import ROOT, require

CHECK_S = 1500


def run_release_check(release: str, *parts: str) -> None:
    for name in ("docker", "assets", "restic"):
        require(name)
    # The site that this process belongs to is none of its business.
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("DMS_", "DATABASE_"))
    }
    # After Ctrl-C, the run finds the check's sites by this variable.
    environment[ROOT_VARIABLE] = os.environ[ROOT_VARIABLE]
    done = subprocess.run(
        [get_release_kit(release) / "check", ROOT, *parts],
        env=environment | {"DMS_FIREWALL": "off"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=CHECK_S,
        check=False,
    )
    wrong = "\n".join(line for line in done.stdout.splitlines() if not line.startswith("ok "))
    assert done.returncode == 0, wrong[-8000:]
