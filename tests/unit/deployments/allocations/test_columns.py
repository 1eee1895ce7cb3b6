"""The typed values of an allocation's row, and what fills them for rows of earlier releases."""

from importlib import import_module

import pytest
from django.db.migrations.loader import MigrationLoader

from deployments.allocations.services.health import load_health_check_specs
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from deployments.removal.services import build_tombstone
from deployments.rules.ports import PortBinding
from tests.support.deployments import factories

pytestmark = pytest.mark.django_db
MIGRATION = import_module("deployments.migrations.0052_columns_from_spec")
DOCKER = {"type": "docker", "image": "busybox:1"}
CHECK = {"type": "command", "exec": ["true"]}


@pytest.fixture
def row() -> Allocation:
    node = factories.make_node()
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("task", max_runtime="1h", executor="docker", execution=DOCKER)}
    )
    tree["nodes"]["here"]["ports"] = [{"public": 0, "private": 80, "allocation": "one"}]
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def test_allocation_spec_holds_only_the_workload(row: Allocation) -> None:
    assert row.spec == row.deployment.ensemble["V1"]["allocations"]["one"]
    assert (row.parsed_spec.max_runtime_s, row.resources.ram_bytes) == (3600, 256 << 20)
    assert row.max_duration_s is not None and row.max_duration_s >= 3600
    assert row.bindings == (PortBinding(row.ports[0]["public"], 80),)


def test_migration_keeps_the_values_that_a_node_added_to_the_spec(row: Allocation) -> None:
    before = row.spec | {"granted": row.granted, "image_healthcheck": CHECK, "lasts_s": 7.0}
    Allocation.objects.update(spec=before, granted={}, max_duration_s=None)
    apps = MigrationLoader(None).project_state(("deployments", "0052_columns_from_spec")).apps
    MIGRATION.split(apps, None)
    after = Allocation.objects.get()
    assert (after.spec, after.resources, after.max_duration_s) == (row.spec, row.resources, 7.0)
    assert load_health_check_specs([row.pk])[row.pk].exec == ("true",)
    MIGRATION.join(apps, None)
    assert Allocation.objects.get().spec == before


def test_a_tombstone_names_the_image(row: Allocation) -> None:
    assert build_tombstone(row, "").image == "busybox:1"
