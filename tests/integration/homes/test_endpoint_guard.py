"""The guard stops an endpoint outside the homes of a test-bed. The namespace here has no way out, but another name."""

import pytest

from tests.support.endpoint_guard import GUARD, REFUSAL
from tests.support.engine_machines import create_machines
from tests.support.services import wait_for
from tests.support.site import running_site


def test_endpoint_of_a_site_outside_homes_does_not_bind_and_fails_the_test() -> None:
    with create_machines("cone", engines=False) as isolated:
        machine = isolated.machines[0].inside
        with machine.entered(), running_site() as site:
            site.cli("machines", "connection", "direct", check=False)
            logs = site.home / "log"
            wait_for(
                lambda: any(REFUSAL in log.read_text() for log in logs.glob("*.log")), what="the refusal"
            )

            assert machine.run("ss", "-Hanu") == ""
            site.cli("site", "down")
            with pytest.raises(pytest.fail.Exception, match="only in the homes of a test-bed"):
                GUARD.check()
