"""What earlier releases promised: their homes open whole, and programs written against them keep running.

The shared data holds a folder of each release, whose program `check` does all of it against a checkout.
"""

from __future__ import annotations

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_3, V0_4, V0_5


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
