"""The checks of `test_released.py` for the releases before 0.6."""

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_1, V0_2, V0_3, V0_4, V0_5


@pytest.mark.parametrize("release", [V0_5, V0_4, V0_3])
def test_home_of_an_earlier_release_opens_with_all_its_data(release: str) -> None:
    """From 0.4 on, a home has only what is new since the release before."""
    run_release_check(release, "home")


@pytest.mark.timeout(CHECK_S + 60)
@pytest.mark.parametrize("release", [V0_2, V0_1])
def test_releases_before_0_3_stay_compatible(release: str) -> None:
    run_release_check(release)
