"""Draining a node: nothing new is taken, what runs may finish, services may be asked to end, and the end is told."""

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.bids.services.bidding import to_ledger_resources
from deployments.engine.advance import deployment_advance, handle_freed_resources
from deployments.models import Deployment
from deployments.rules import states
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.machines.services.ledger import LedgerItem, commit
from node.models import Node, NodeEvent
from node.workers.selectors import compute_node_state
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def node() -> Node:
    return factories.make_node()


@pytest.fixture
def root() -> Identity:
    return ensure_user_identity(create_user("root", admin=True))


def drain(node: Node, who: Identity, **payload: Any) -> dict[str, Any]:
    answer = invoke(identity=who, path="/dms/node/drain", payload=payload, source="rest", node=node).wire()
    node.refresh_from_db()
    return answer


def running(node: Node, owner: Identity, kind: str) -> Deployment:
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation(kind)})
    )
    deployment_advance(deployment.pk)
    factories.started(deployment.allocations.get())
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def test_a_draining_node_refuses_with_the_reason_and_finishes_when_nothing_runs(node, root) -> None:
    owner = factories.make_owner()
    task = running(node, owner, "task")
    answer = drain(node, root, Reason="a new disk")
    assert (answer["Draining"], answer["Drained"], answer["Allocations"]) == (True, False, 1)
    refused = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation()})
    )
    assert deployment_advance(refused.pk) == states.FAILED
    refused.refresh_from_db()
    assert [reason["check"] for reason in refused.reasons] == ["draining"]
    assert "a new disk" in refused.reason
    handle_freed_resources(node)
    node.refresh_from_db()
    assert node.drained_at is None
    factories.report_ended(task.allocations.get(), "completed")
    assert deployment_advance(task.pk) == states.COMPLETED
    handle_freed_resources(node)
    node.refresh_from_db()
    assert node.drained_at is not None
    kinds = list(NodeEvent.objects.filter(node=node).order_by("id").values_list("kind", flat=True))
    assert kinds == ["draining", "drained"]
    drain(node, root, Drain=False)
    assert (node.draining_at, node.drained_at, node.drain_reason) == (None, None, "")
    again = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation()})
    )
    assert deployment_advance(again.pk) == states.PROVISIONING


def test_a_node_on_which_nothing_runs_is_drained_at_once(node, root) -> None:
    assert drain(node, root)["Drained"]
    node.last_seen_at = node.drained_at
    assert compute_node_state(node, node.drained_at) == "drained"


def test_services_are_asked_to_stop_and_tasks_are_not(node, root) -> None:
    owner = factories.make_owner()
    service, task = running(node, owner, "service"), running(node, owner, "task")
    assert drain(node, root, Stop=True, Reason="moving")["Stopping"] == 1
    service.refresh_from_db()
    task.refresh_from_db()
    assert (service.stopping, task.stopping) == (True, False)
    assert "moving" in service.events.get(kind="shutdown").text
    assert drain(node, root, Stop=True)["Stopping"] == 0


def test_commit_of_an_earlier_bid_is_refused_once_the_node_drains(node, root) -> None:
    drain(node, root)
    item = LedgerItem("a", to_ledger_resources(_spec()))
    with pytest.raises(Refusal) as refused:
        commit(node, deployment_id="d", owner=root, items=[item], expires_at=node.draining_at)
    assert refused.value.reasons[0].check == "draining"


def _spec() -> Any:
    from deployments.ensemble.parse import parse_ensemble_document

    tree = factories.make_ensemble({"one": factories.make_allocation()})
    return parse_ensemble_document({"V1": tree}).require_ensemble().allocations["one"].resources


def test_draining_requires_the_capability(node) -> None:
    alice = ensure_user_identity(create_user("alice"))
    with pytest.raises(Refusal) as refused:
        drain(node, alice)
    assert refused.value.status == 403
