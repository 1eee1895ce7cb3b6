"""A notebook that sleeps when it is idle."""

import pytest

from deployments.sleep.services import wake_sleeping_deployment
from node.actors.invocation import invoke
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled

DATA = [{"type": "local", "src": "data", "mount_destination": "/data"}]


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)


def make_notebook(**services):
    return make_service_ensemble(**services or {"lab": make_service(cores=1.5)}) | {
        "sleep_after": "30m",
        "metadata": {"name": "lab"},
    }


def start_notebook(site, given=None, who=None, **asked):
    row = factories.submit_ensemble(site.node, who or site.alice, given or make_notebook(), **asked)
    run_until_settled(row)
    return row


def wake_deployment(row):
    wake_sleeping_deployment(row.pk, "bob")
    run_until_settled(row)
    return row


def ask(site, path, **payload):
    return invoke(identity=site.admin, path=path, payload=payload, source="rest", node=site.node).wire()
