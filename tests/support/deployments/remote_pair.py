"""A deployment whose two services run on a fake provider."""

import pytest

from deployments.models import Deployment
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import FakeProvider, start_remote_deployment
from tests.support.node.messaging import LocalSite


@pytest.fixture
def pair(here: LocalSite, there: FakeProvider) -> Deployment:
    """A deployment whose services run on the played site. `one` is redeployed, and `two` stays."""
    there.states = {"one": "running", "two": "running"}
    allocations = {name: factories.make_allocation("service") for name in there.states}
    nodes = {"n": {"allocations": ["one"], "failure_recovery": "redeploy"}, "m": {"allocations": ["two"]}}
    return start_remote_deployment(here, there, allocations=allocations, nodes=nodes)
