"""What earlier releases promised: their homes open whole, and programs written against them keep running.

The shared data holds a folder of each release, whose program `check` does all of it against a checkout.
"""

from __future__ import annotations

import os
import subprocess

import pytest

from tests.support.home import ROOT_VARIABLE
from tests.support.releases import V0_3, V0_4, V0_5, get_release_kit
from tests.support.require import ROOT, require

CHECK_S = 1500


@pytest.mark.ci
@pytest.mark.parametrize("release", [V0_5, V0_4, V0_3])
def test_home_of_the_last_release_opens_with_all_its_data(release: str) -> None:
    """The homes of 0.4 and 0.5 have only what is new since the release before."""
    run_release_check(release, "home")


@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_the_last_release_stay_compatible() -> None:
    run_release_check(V0_5, "surface", "rest", "cli", "api")


@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_release_0_4_stay_compatible() -> None:
    run_release_check(V0_4, "surface", "rest", "cli")


@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_release_0_3_stay_compatible() -> None:
    run_release_check(V0_3, "restore", "surface", "rest", "cli")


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
