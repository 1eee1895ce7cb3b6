"""What earlier releases promised: their homes open whole, and programs written against them keep running.

The shared data holds a folder of each release, whose program `check` does all of it against a checkout.
"""

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_6, V0_7


@pytest.mark.ci
@pytest.mark.parametrize("release", [V0_7, V0_6])
def test_home_of_a_recent_release_opens_with_all_its_data(release: str) -> None:
    run_release_check(release, "home")


@pytest.mark.ci
@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_the_last_release_stay_compatible() -> None:
    run_release_check(V0_7, "surface", "rest", "cli", "api")


@pytest.mark.timeout(CHECK_S + 60)
def test_client_of_the_last_release_works_with_this_site() -> None:
    run_release_check(V0_7, "wheel")
