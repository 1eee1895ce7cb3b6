"""A provider of an earlier release still gets a job that may use free disk, with its reservation as the limit."""

from __future__ import annotations

import pytest

from deployments.placement.plan.services import plan_placement
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import FakeProvider, collect_bids, step_parts, submit_deployment
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
RESOURCES = {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB", "limit": "free"}}
WARNING = "cannot use free disk there, and ends if it writes more than 1 GiB"


@pytest.mark.parametrize(("release", "is_fixed"), [("0.1.0", True), ("0.5.0", True), ("0.6.0", False)])
def test_earlier_provider_gets_a_fixed_disk_and_the_owner_is_warned(
    here: LocalSite, there: FakeProvider, is_fixed: bool
) -> None:
    allocations = {"one": factories.make_allocation(resources=RESOURCES)}
    plan = plan_placement(owner=here.root, node=here.node, ensemble=factories.make_ensemble(allocations))
    assert plan.placeable
    assert any(WARNING in warning.message for warning in plan.warnings) == is_fixed

    deployment = submit_deployment(here, allocations=allocations)
    collect_bids(deployment)
    step_parts(deployment)
    disk = there.committed["Ensemble"]["V1"]["allocations"]["one"]["resources"]["disk"]
    assert disk == {"size": 1 << 30} | ({} if is_fixed else {"limit": "free"})
    assert deployment.events.filter(text__contains=WARNING, code="site_limits_disk").count() == is_fixed
