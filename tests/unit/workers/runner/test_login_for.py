"""With whose registry login a workload's image is pulled or looked up: the operator's is for people of this site."""

import pytest

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.ensemble.workload.model import Workload
from deployments.rules import states
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import create_guest, get_job, make_container_ensemble
from workers.images.tags import resolve_tag_digest
from workers.runner.request import build_work_order

pytestmark = pytest.mark.django_db(databases=["default", "nonces"])


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def test_workload_of_the_own_people_gets_the_operators_login(node):
    deployment = factories.submit_ensemble(node, factories.make_owner(), make_container_ensemble())
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    order = build_work_order(deployment.instances.get())
    assert not order.is_guest and not order.withholds_logins


def test_workload_of_a_guest_gets_the_operators_login_only_if_that_is_set(node, guest_kind, settings):
    row = get_job(create_guest(guest_kind), make_container_ensemble()).instances.get()
    assert build_work_order(row).withholds_logins
    settings.REGISTRY_LOGIN_FOR_PEERS = True
    order = build_work_order(row)
    assert order.is_guest and not order.withholds_logins


def test_tag_of_a_guest_is_not_looked_up_at_a_private_address(node, guest_kind):
    with pytest.raises(Refusal, match="only from public addresses"):
        resolve_tag_digest(Workload(image="127.0.0.1:1/tool:1"), create_guest(guest_kind))
