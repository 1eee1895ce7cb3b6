"""The checks of `test_released.py` for the releases before 0.3."""

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_1, V0_2


@pytest.mark.timeout(CHECK_S + 60)
@pytest.mark.parametrize("release", [V0_2, V0_1])
def test_releases_before_0_3_stay_compatible(release: str) -> None:
    run_release_check(release)
