"""Rows of deployments and allocations, written without the engine, for tests of what shows or reads them."""

from typing import Any

from django.db import transaction

from deployments.ensemble.model import AllocationSpec
from deployments.models import Allocation, Deployment, Version
from node.models import Node


def create_deployment_row(id: str, *, source: str = "", **values: Any) -> Deployment:  # noqa: A002 - the field's name
    """Store a deployment with an empty first version."""
    with transaction.atomic():
        version = Version.objects.create(deployment_id=id, number=1, source=source, ensemble={"V1": {}})
        return Deployment.objects.create(id=id, version=version, **values)


def make_spec_document(**members: Any) -> dict[str, Any]:
    """Return the `spec` of an allocation that has only these members."""
    return AllocationSpec(name="").document() | members


def create_instance_row(
    deployment: Deployment, node: Node, name: str = "here.hello", **values: Any
) -> Allocation:
    """Store the first instance of the allocation `node.name`, of the deployment's wanted version."""
    ensemble_node, _, own = name.partition(".")
    usual = {"type": "service", "executor": "process", "dns_name": own}
    values["spec"] = make_spec_document(**values.get("spec", {}))
    return Allocation.objects.create(
        id=f"{deployment.pk}_{name}",
        deployment=deployment,
        version_id=deployment.version_id,
        owner_id=deployment.owner_id,
        node=node,
        ensemble_node=ensemble_node,
        name=own,
        **usual | values,
    )
