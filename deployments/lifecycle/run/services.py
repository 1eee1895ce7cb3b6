"""Finds the place of a one-off beside its deployment, and checks that what it depends on runs there."""

from __future__ import annotations

from dataclasses import replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.given import Given, read_given
from deployments.lifecycle.run.rules import Command, needed_by, one_off, service_in
from deployments.models import Allocation, Deployment
from deployments.placement.consent.rules import Machines
from deployments.placement.consent.selectors import allowed_sites_of
from deployments.remote.services.parts import environment_of
from deployments.rules.references import NameOwners
from deployments.rules.states import Desired
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import HEALTHY, STARTED, AllocationSpec, Ensemble
from deployments.spec.ensemble.parts import with_environment
from deployments.storage.volume.network_shares import read_versions, refuse_new_shares
from deployments.storage.volume.services import volumes_adopted

Status = Allocation.Status


def one_off_given(
    owner: Identity,
    deployment: Deployment | None,
    ensemble: Ensemble,
    service: str,
    command: Command,
    *,
    dependencies: bool,
) -> Given:
    """Return what to submit for a one-off. With `dependencies`, raise Refusal unless those of the service are ready."""
    ensemble = volumes_adopted(owner, ensemble)
    spec = service_in(ensemble, service)
    only_service = replace(ensemble, allocations={spec.name: spec})
    refuse_new_shares(only_service, read_versions([deployment] if deployment else []))
    rows = list(deployment.allocations.select_related("node").order_by("level", "pk")) if deployment else []
    if dependencies:
        _demand_ready(service, needed_by(ensemble, spec), rows)
    if deployment is not None and len({row.node_id for row in rows}) > 1:
        spec = with_environment(spec, environment_of(deployment))
    of = deployment.pk if deployment else ""
    given = read_given(
        ensemble_document(one_off(ensemble, spec, command, of=of, peer=_peer(ensemble, spec, rows)))
    )
    return replace(given, name_owners=NameOwners.parse(deployment.name_owners)) if deployment else given


def machines_beside(deployment: Deployment | None) -> Machines:
    """Return the choice of a deployment for a command with its secrets. The command does not belong to its team."""
    if deployment is None:
        return Machines.ANY
    return Machines.OWN if allowed_sites_of(deployment).own_only else Machines(deployment.machines)


def _peer(ensemble: Ensemble, spec: AllocationSpec, rows: list[Allocation]) -> str:
    """Return the node of the service, else that of its neighbours, else any node of the deployment."""
    node = ensemble.node_of(spec.name)
    neighbours = {ensemble.allocations[name].service for name in node.allocations} if node else set()

    def distance(row: Allocation) -> tuple[bool, ...]:
        service = row.declared.service
        return service != spec.service, service not in neighbours, row.status != Status.RUNNING

    return min(rows, key=distance).node.peer_id if rows else ""


def _demand_ready(service: str, needed: dict[str, set[str | None]], rows: list[Allocation]) -> None:
    copies = {name: [row for row in rows if row.declared.service == name] for name in needed}
    if absent := [name for name, listed in copies.items() if not listed]:
        raise Refusal(
            "dependency_not_deployed",
            f"{service} depends on {', '.join(absent)}, which is not deployed",
            status=409,
            hint=f"{DMS} apply deploys it; with --no-deps the command runs without it",
        )
    unmet = (name for name, listed in copies.items() if not any(_meets(row, needed[name]) for row in listed))
    if unready := [str(row) for name in unmet for row in copies[name]]:
        raise Refusal(
            "dependency_not_ready",
            f"{service} depends on {', '.join(unready)}, which is not ready",
            status=409,
            hint=f"{DMS} start starts it; with --no-deps the command runs without it",
            reasons=tuple(Reason("depends_on", f"{name} is not ready", name) for name in unready),
        )


def _meets(row: Allocation, conditions: set[str | None]) -> bool:
    if row.status == Status.COMPLETED:
        return row.declared.may_complete
    running = row.status == Status.RUNNING and row.desired == Desired.RUN
    if conditions == {STARTED}:
        return running
    return running and row.up_at is not None and (conditions <= {STARTED, HEALTHY} or not row.awaited_to_end)
