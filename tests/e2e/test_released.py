"""What earlier releases promised: their homes open whole, and programs written against them keep running.

The shared data holds a folder of each release, whose program `check` does all of it against a checkout.
"""

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_3, V0_4, V0_5, V0_6


@pytest.mark.ci
@pytest.mark.parametrize("release", [V0_6, V0_5, V0_4, V0_3])
def test_home_of_the_last_release_opens_with_all_its_data(release: str) -> None:
    """From 0.4 on, a home has only what is new since the release before."""
    run_release_check(release, "home")


@pytest.mark.ci
@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_the_last_release_stay_compatible() -> None:
    run_release_check(V0_6, "surface", "rest", "cli", "api")
