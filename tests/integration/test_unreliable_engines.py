"""A deployment runs once and leaves nothing behind, although the engine's responses are lost."""

import tempfile
import time
from pathlib import Path

import pytest

from deployments.models import Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.models import Reservation
from tests.support import runner as run
from tests.support.executors.stepped_site import make_container, site
from tests.support.unreliable_engine import run_unreliable_proxy
from workers.executors.docker.engine import Engine

pytestmark = pytest.mark.django_db(transaction=True)
__all__ = ["site"]


@pytest.fixture
def dropped(monkeypatch):
    """The kinds of requests whose first response the node has not received."""
    engine = Engine()
    engine.client().close()
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory(prefix="dms-") as folder:
        path = Path(folder, "engine.sock")
        with run_unreliable_proxy(path, Path(engine.address.removeprefix("unix://"))) as kinds:
            monkeypatch.setenv("DOCKER_HOST", f"unix://{path}")
            yield kinds


def test_lost_responses_start_nothing_twice_and_leave_nothing(docker_client, dropped, site):
    started_at, node = time.time(), f"dms.node={site.node.identity.did}"
    service = make_container("sh", "-c", "trap exit TERM; sleep 600 & wait", depends_on=["task"])
    deployment = site.deploy({"task": make_container("true", kind="task"), "service": service})
    rows = Deployment.objects.filter(pk=deployment.pk)

    site.until(rows.filter(status__in=(states.RUNNING, *states.TERMINAL)).exists, "its start")
    assert rows.get().status == states.RUNNING, rows.get().reason
    request_deployment_stop(rows.get(), StopRequested("alice"))
    site.until(rows.filter(status=states.COMPLETED).exists, "its end")
    run.reconcile_executions(site.node)

    assert dropped >= {"POST containers/create", "POST containers/start", "DELETE containers"}
    filters = {"event": "start", "label": [node, "dms.allocation"]}
    starts = docker_client.events(
        since=f"{started_at:f}", until=f"{time.time():f}", filters=filters, decode=True
    )
    names = [event["Actor"]["Attributes"]["dms.allocation"].rpartition(".")[2] for event in starts]
    assert names == ["task", "service"]
    assert not docker_client.api.containers(all=True, filters={"label": f"dms.deployment={deployment.pk}"})
    networks = [network["Name"] for network in docker_client.api.networks(filters={"label": node})]
    assert len(networks) == len(set(networks)) and not Reservation.objects.exists()
