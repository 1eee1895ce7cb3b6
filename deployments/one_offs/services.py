"""Finds the place of a one-off beside its deployment, and checks that what it depends on runs there."""

from dataclasses import replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.consent.selectors import list_named_sites, resolve_deployment_sites
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import HEALTHY, STARTED, AllocationSpec, Ensemble
from deployments.ensemble.parts import add_default_environment
from deployments.ensemble.secrets import has_private_data
from deployments.models import Allocation, Deployment
from deployments.one_offs.rules import (
    OneOffCommand,
    build_one_off_ensemble,
    collect_dependency_conditions,
    get_one_off_service,
)
from deployments.remote.services.parts import build_address_environment
from deployments.rules.consent import Machines
from deployments.rules.references import NameOwners
from deployments.rules.states import Desired
from deployments.submission.submitted_file import SubmittedFile, parse_submitted_file
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.checks import read_versions, require_no_new_network_shares
from deployments.volumes.services import adopt_existing_volumes

Status = Allocation.Status


def build_one_off_submission(
    owner: Identity,
    deployment: Deployment | None,
    ensemble: Ensemble,
    service: str,
    command: OneOffCommand,
    *,
    dependencies: bool,
) -> SubmittedFile:
    """Return what to submit for a one-off. With `dependencies`, raise Refusal unless those of the service are ready."""
    ensemble = adopt_existing_volumes(owner, ensemble)
    spec = get_one_off_service(ensemble, service)
    only_service = replace(ensemble, allocations={spec.name: spec})
    require_no_new_network_shares(only_service, read_versions([deployment] if deployment else []))
    rows = list(deployment.allocations.select_related("node").order_by("level", "pk")) if deployment else []
    if dependencies:
        _require_dependencies_ready(service, collect_dependency_conditions(ensemble, spec), rows)
    if deployment is not None and len({row.node_id for row in rows}) > 1:
        spec = add_default_environment(spec, build_address_environment(deployment))
    parent_id = deployment.pk if deployment else ""
    submitted = parse_submitted_file(
        serialize_ensemble(
            build_one_off_ensemble(
                ensemble, spec, command, parent_id=parent_id, peer=_choose_peer(ensemble, spec, rows)
            )
        ),
        stored=True,
    )
    return (
        replace(submitted, name_owners=NameOwners.parse(deployment.name_owners)) if deployment else submitted
    )


def inherit_machine_choice(deployment: Deployment | None, command: Ensemble) -> Machines:
    """Return the choice of a deployment for a command with its secrets. The command does not belong to its team."""
    if deployment is None:
        return Machines.ANY
    parent = load_version_ensemble(deployment.version_id)
    if resolve_deployment_sites(deployment, parent).own_only:
        return Machines.OWN
    # The site has pinned the command to the deployment's machine, so its `peer` is no acceptance by the owner.
    if has_private_data(command) and not list_named_sites(command) <= list_named_sites(parent):
        return Machines.ACCEPTED
    return Machines(deployment.machines)


def _choose_peer(ensemble: Ensemble, spec: AllocationSpec, rows: list[Allocation]) -> str:
    """Return the node of the service, else that of its neighbours, else any node of the deployment."""
    node = ensemble.find_allocation_node(spec.name)
    neighbours = {ensemble.allocations[name].service for name in node.allocations} if node else set()

    def distance(row: Allocation) -> tuple[bool, ...]:
        service = row.parsed_spec.service
        return service != spec.service, service not in neighbours, row.status != Status.RUNNING

    return min(rows, key=distance).node.peer_id if rows else ""


def _require_dependencies_ready(
    service: str, needed: dict[str, set[str | None]], rows: list[Allocation]
) -> None:
    replicas = {name: [row for row in rows if row.parsed_spec.service == name] for name in needed}
    if absent := [name for name, instances in replicas.items() if not instances]:
        raise Refusal(
            "dependency_not_deployed",
            f"{service} depends on {', '.join(absent)}, which is not deployed",
            status=409,
            hint=f"{DMS} apply deploys it; with --no-deps the command runs without it",
        )
    unmet = (
        name
        for name, instances in replicas.items()
        if not any(_meets_conditions(row, needed[name]) for row in instances)
    )
    if unready := [row.name for name in unmet for row in replicas[name]]:
        raise Refusal(
            "dependency_not_ready",
            f"{service} depends on {', '.join(unready)}, which is not ready",
            status=409,
            hint=f"{DMS} start starts it; with --no-deps the command runs without it",
            reasons=tuple(Reason("depends_on", f"{name} is not ready", name) for name in unready),
        )


def _meets_conditions(row: Allocation, conditions: set[str | None]) -> bool:
    if row.status == Status.COMPLETED:
        return row.parsed_spec.may_complete
    running = row.status == Status.RUNNING and row.desired == Desired.RUN
    if conditions == {STARTED}:
        return running
    return running and row.up_at is not None and (conditions <= {STARTED, HEALTHY} or not row.awaited_to_end)
