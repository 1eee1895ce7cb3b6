"""With whose registry login a workload's image is pulled: the operator's is for people of this site."""

from typing import Any

import pytest

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from tests.support.deployments import factories
from workers.runner.request import build_work_order

pytestmark = pytest.mark.django_db(databases=["default", "nonces"])


def test_a_workload_of_another_site_does_not_get_the_operators_login(settings: Any) -> None:
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"a": factories.make_allocation()}),
    )
    while deployment_advance(deployment.pk) != states.PROVISIONING:
        pass
    row = Allocation.objects.get()
    assert not build_work_order(row).for_other_site
    Deployment.objects.update(site="did:key:another")
    row = Allocation.objects.get(pk=row.pk)
    assert build_work_order(row).for_other_site
    settings.REGISTRY_LOGIN_FOR_PEERS = True
    assert not build_work_order(row).for_other_site
