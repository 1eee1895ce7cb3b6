"""Versions of a small ensemble, and a played worker that takes an update to its end."""

from collections.abc import Sequence
from typing import Any

from django.db import transaction
from django.utils import timezone

from deployments.engine.advance import deployment_advance, lock_deployment
from deployments.engine.update.changes import start_version_change
from deployments.models import Allocation, Deployment
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED
from deployments.versions.services import compute_next_version_number, create_version
from tests.support.deployments import factories
from tests.support.reports import get_due_instance, report_prepared


def make_service(
    version: int = 1, *, cores: float = 0.25, ports: Sequence[int] = (), **more: Any
) -> dict[str, Any]:
    """Return a container's allocation with these public ports, for `make_service_ensemble`."""
    execution = {"type": "docker", "image": f"web:{version}"}
    made = factories.make_allocation("service", executor="docker", execution=execution, ports=ports, **more)
    made["resources"]["cpu"] = {"cores": cores}
    return made


def make_service_ensemble(**services: dict[str, Any]) -> dict[str, Any]:
    """Return an ensemble with these services on one node."""
    made = factories.make_ensemble(
        {name: {key: value for key, value in one.items() if key != "ports"} for name, one in services.items()}
    )
    made["nodes"]["here"]["ports"] = [
        {"public": port, "private": 80 + number, "allocation": name}
        for name, one in services.items()
        for number, port in enumerate(one["ports"])
    ]
    return made


def change_ensemble(row: Deployment, given: dict[str, Any], *, canary: int = 0) -> None:
    """Make an ensemble the wanted version."""
    with transaction.atomic():
        deployment = lock_deployment(row.pk)
        assert deployment is not None
        ensemble = factories.parse_or_refuse(given)[0]
        version = create_version(
            row.pk, compute_next_version_number(deployment), ensemble, author=row.owner.did
        )
        start_version_change(deployment, version, name="alice", now=timezone.now(), canary=canary)


def run_worker_step(row: Deployment) -> bool:
    """Do what the workers of this site would do next for a deployment; return whether there was anything."""
    now, done = timezone.now(), False
    for one in row.instances.filter(node__site="").exclude(status__in=ALLOCATION_TERMINAL):
        if one.desired in UNWANTED:
            done |= factories.report_ended(one, "stopped")
        elif one.desired == "standby" and not one.prepared_at:
            claimed = get_due_instance(one.pk, now)
            assert claimed is not None
            report_prepared(claimed)
            done = True
        elif one.execution_id and one.status == "pending":
            done |= factories.started(one)
            Allocation.objects.filter(pk=one.pk).update(up_at=now)
    return done


def run_until_settled(row: Deployment) -> None:
    """Let engine and workers take turns until nothing is left to do."""
    deployment_advance(row.pk)
    while run_worker_step(row):
        deployment_advance(row.pk)
    row.refresh_from_db()
