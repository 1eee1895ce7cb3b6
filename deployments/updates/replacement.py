"""Gives a new deployment the placement and limits of the one that it replaces."""

from dataclasses import dataclass

from capabilities.models import Identity
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import Problem
from deployments.messages import NewDeploymentRequest
from deployments.rules.consent import Machines
from deployments.rules.discards import describe_unchanged_services
from deployments.rules.names import derive_deployment_name
from deployments.services.succession import list_same_name_deployments
from deployments.submission.compose_file import parse_ensemble_or_compose
from deployments.submission.kept_options import keep_earlier_options
from deployments.submission.submitted_file import SubmittedFile, apply_site_defaults, override_max_runtime
from deployments.updates.discarded_files import (
    describe_discarded_files,
    list_own_files,
    list_replaced_unchanged_services,
)
from deployments.updates.services import load_stored_file
from node.actors.impact import build_impact_refusal


@dataclass(frozen=True, slots=True)
class NewDeployment:
    """The file and machines of a request. `warnings` say what it keeps of its predecessor, and what is lost."""

    submitted: SubmittedFile
    machines: Machines
    warnings: tuple[Problem, ...] = ()


def resolve_new_deployment(owner: Identity, request: NewDeploymentRequest, source: str) -> NewDeployment:
    """Parse a request. With `Replace`, the options that it leaves out are those of the replaced deployment."""
    submitted = parse_ensemble_or_compose(owner, request, request.name, strict=request.strict)
    machines = Machines.from_request(request.machines, source)
    name = derive_deployment_name(submitted.parsed.require_ensemble(), request.name)
    predecessor = list_same_name_deployments(owner, name).first() if request.replace else None
    if predecessor is None:
        return NewDeployment(override_max_runtime(submitted, request.max_runtime_s), machines)

    submitted, notes = keep_earlier_options(
        submitted,
        load_stored_file(predecessor, predecessor.version),
        max_runtime_s=request.max_runtime_s,
        reset=request.reset,
    )
    if request.machines is None and predecessor.machines == Machines.OWN:
        machines = Machines.OWN
    notes += describe_discarded_files(list_own_files(predecessor))
    return NewDeployment(submitted, machines, tuple(Problem("", 0, 0, note) for note in notes))


def require_unchanged_files_kept(owner: Identity, name: str, ensemble: Ensemble) -> None:
    """Raise the Refusal that asks first, if a replacement discards files about which an update would ask."""
    predecessor = list_same_name_deployments(owner, derive_deployment_name(ensemble, name)).first()
    if predecessor is None:
        return
    successor, _ = apply_site_defaults(owner, ensemble)
    if services := list_replaced_unchanged_services(list_own_files(predecessor), successor):
        raise build_impact_refusal([describe_unchanged_services(services)], deletes=True)
