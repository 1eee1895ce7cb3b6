"""The jobs in the homes of earlier releases continue, by the program `check` of each release's kit.

The kits give these jobs a twentieth of a core, and wait for one after the other. So only a soak runs those of all
releases. `test_released.py` compares the data of every kit without running a job.
"""

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7

pytestmark = pytest.mark.timeout(CHECK_S + 60)
EARLIER = [pytest.param(release, marks=pytest.mark.soak) for release in (V0_6, V0_5, V0_4, V0_3, V0_2, V0_1)]


@pytest.mark.parametrize("release", [V0_7, *EARLIER])
def test_home_of_a_release_opens_and_its_work_continues(release):
    """From 0.4 on, a home has only what is new since the release before."""
    run_release_check(release, "home")
