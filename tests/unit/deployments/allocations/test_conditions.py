"""`wait_for` orders starts, restarts, updates, one-offs and stops by the condition of each dependency."""

import json
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Allocation, Deployment
from deployments.one_offs.rules import collect_dependency_conditions
from deployments.one_offs.services import _require_dependencies_ready
from deployments.rules import states
from deployments.rules.versions import build_desired_allocations
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from tests.support import reports
from tests.support.deployments import factories
from tests.support.deployments.manual_update import UpdatingDeployment
from tests.support.deployments.updates import make_service

CHECK = {"type": "command", "exec": ["true"], "on_unhealthy": "keep"}


def cluster() -> Deployment:
    """Return a deployment whose `db` has started, and needs `setup` to get healthy."""
    tree = {
        "db": factories.make_allocation("service", healthcheck=CHECK),
        "setup": factories.make_allocation("service", wait_for={"db": "started"}),
        "web": factories.make_allocation("service", wait_for={"db": "healthy"}),
        "proxy": factories.make_allocation("service", wait_for={"web": "started"}),
    }
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble(tree)
    )
    assert started(deployment) == {"db"}
    return deployment


def started(deployment: Deployment) -> set[str]:
    """Take one step, start all that is asked for, and return its names."""
    deployment_advance(deployment.pk)
    rows = deployment.allocations.filter(status="pending").exclude(execution_id="")
    return {row.name for row in rows if factories.started(row)}


def running() -> Deployment:
    deployment = cluster()
    Allocation.objects.filter(name="db").update(health="healthy")
    assert (started(deployment), started(deployment)) == ({"setup", "web"}, {"proxy"})
    return deployment


def due(deployment: Deployment) -> set[str]:
    return {row.name for row in deployment.allocations.all() if reports.get_due_instance(row.pk)}


@pytest.mark.django_db
def test_each_allocation_starts_when_its_own_condition_holds() -> None:
    deployment = cluster()
    assert (started(deployment), started(deployment)) == ({"setup"}, set())
    Allocation.objects.filter(name="db").update(health="healthy")
    assert (started(deployment), started(deployment)) == ({"web"}, {"proxy"})
    assert deployment_advance(deployment.pk) == states.RUNNING


@pytest.mark.django_db
def test_dependency_conditions_still_apply_after_an_engine_restart() -> None:
    deployment = running()
    for row in deployment.allocations.all():
        factories.report_ended(row, "engine_restarted", 255)
    assert due(deployment) == {"db"}
    factories.started(deployment.allocations.get(name="db"))
    assert due(deployment) == {"setup"}
    factories.started(deployment.allocations.get(name="setup"))
    Allocation.objects.filter(name="db").update(health="healthy")
    assert due(deployment) == {"web"}


@pytest.mark.django_db
def test_allocation_stops_after_its_dependents() -> None:
    deployment = running()
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    turns = []
    while rows := [row for row in deployment.allocations.all() if reports.get_due_instance(row.pk)]:
        turns.append({row.name for row in rows})
        for row in rows:
            factories.report_ended(row, "stopped")
    assert turns == [{"setup", "proxy"}, {"web"}, {"db"}]


@pytest.mark.django_db
def test_update_starts_the_dependencies_of_a_successor_that_is_not_yet_healthy() -> None:
    def version(number: int) -> dict[str, dict[str, Any]]:
        return {
            "db": make_service(number, healthcheck=CHECK if number > 1 else None),
            "setup": make_service(number, wait_for={"db": "started"}),
            "web": make_service(number, wait_for={"db": "healthy"}),
        }

    shop = UpdatingDeployment(**version(1))
    shop.apply(**version(2))
    assert shop.running() == "db:1 db:2 setup:1 setup:2 web:1"


@pytest.mark.django_db
def test_one_off_command_requires_only_the_conditions_of_its_service() -> None:
    deployment = cluster()
    ensemble, rows = factories.parse_or_refuse(deployment.ensemble)[0], list(deployment.allocations.all())
    _require_dependencies_ready(
        "setup", collect_dependency_conditions(ensemble, ensemble.allocations["setup"]), rows
    )
    with pytest.raises(Refusal, match="depends on db, which is not ready"):
        _require_dependencies_ready(
            "web", collect_dependency_conditions(ensemble, ensemble.allocations["web"]), rows
        )


@pytest.mark.parametrize(
    ("given", "path", "said"),
    [
        ({"db": "up"}, "wait_for.db", "must be one of started, healthy, completed"),
        ({"db": None}, "wait_for.db", "needs `db`"),
        ({"bd": "started"}, "wait_for.bd", "no allocation 'bd'"),
        ({"db": "completed"}, "wait_for.db", "waits for the end of db"),
        (["db"], "wait_for", "must be a map"),
    ],
)
def test_invalid_condition_is_reported_with_its_path(given: object, path: str, said: str) -> None:
    tree = factories.make_ensemble(
        {"db": factories.make_allocation("service"), "web": factories.make_allocation(wait_for=given)}
    )
    (error,) = parse_ensemble(json.dumps(tree)).errors
    assert (error.path, said in error.message) == (f"allocations.web.{path}", True), error


@pytest.mark.parametrize(
    "member",
    ["depends_on: [db]", "links: ['db:sql']", "volumes_from: ['db:ro']"]
    + [f"{key}: 'service:db'" for key in ("network_mode", "ipc", "pid")],
)
def test_service_that_uses_another_waits_for_all_its_replicas_to_start(member: str) -> None:
    done = translate_compose(
        f"services:\n  db: {{image: a, scale: 2, profiles: [p]}}\n  web: {{image: a, {member}}}"
    )
    assert done.ensemble is not None, done.errors
    assert done.ensemble.allocations["web"].wait_for == {"db-1": "started", "db-2": "started"}


@pytest.mark.parametrize(
    ("db", "condition", "later"),
    [
        ("", "started", False),
        ("healthcheck: {test: x}", "healthy", False),
        ("healthcheck: {test: x}", "started", True),
    ],
)
def test_wait_for_is_a_feature_only_if_depends_on_would_wait_longer(
    db: str, condition: str, later: bool
) -> None:
    web = f"{{image: a, depends_on: {{db: {{condition: service_{condition}}}}}}}"
    ensemble = translate_compose(f"services:\n  db: {{image: a, {db}}}\n  web: {web}").ensemble
    assert ensemble is not None
    assert ("wait_for" in RequestedEnsemble.from_ensemble(ensemble).nodes[0].features) == later


def test_changing_only_a_wait_condition_replaces_no_instance() -> None:
    def hash_with(**more: Any) -> str:
        tree = factories.make_ensemble(
            {"db": factories.make_allocation("service"), "web": factories.make_allocation("service", **more)}
        )
        return build_desired_allocations(factories.parse_or_refuse(tree)[0])["web"].hash

    assert hash_with(depends_on=["db"]) == hash_with(wait_for={"db": "started"})
