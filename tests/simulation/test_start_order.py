"""A node holds a start back until what it needs is there."""

import pytest

from tests.support.simulation.ensembles import make_allocation, make_ensemble, make_service
from workers.executors.base import Cause

VOLUME = {"type": "local", "src": "rows", "mount_destination": "/rows"}


def test_service_waits_for_dependencies_after_engine_restart(world):
    home = world.add_site("home")
    services = {"base": make_allocation("service"), "app": make_allocation("service", depends_on=["base"])}
    shop = home.deploy(make_ensemble(services))
    shop.wait_for("Running")
    base, app = shop.running

    # The worker hears only of the end of `app`.
    watchers, home.engine.watchers = home.engine.watchers, []
    base.exit(137, Cause.ENGINE_RESTARTED)
    home.engine.watchers = watchers
    app.exit(137, Cause.ENGINE_RESTARTED)
    world.run_until(lambda: len(shop.running) == 2, 10)

    restarted = [container.request.allocation_id for container in shop.running]
    assert restarted == [base.request.allocation_id, app.request.allocation_id]


@pytest.mark.parametrize(("name", "writer"), [("shop", "main of shop"), ("other", "another deployment")])
def test_deployment_waits_until_a_stopping_one_releases_its_volume(world, name, writer):
    home = world.add_site("home")
    old = home.deploy(make_service(volume=[VOLUME]), Name="shop")
    old.wait_for("Running")
    old.running[0].stop_delay_s = 4

    old.stop()
    new = home.deploy(make_service(volume=[VOLUME]), Name=name)
    world.run_for(2)

    assert new.instances[0].progress.startswith(f"waits until {writer} (")
    new.wait_for("Running")
    assert old.containers[0].ended_at_s < new.containers[0].started_at_s
