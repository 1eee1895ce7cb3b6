"""The behavior that runs a command as a service of a deployment would."""

from typing import Annotated, Any

from pydantic import Field

from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import pin_dataset_versions
from deployments.messages import MACHINES_HELP
from deployments.models import Deployment
from deployments.one_offs.rules import RUN, OneOffCommand
from deployments.one_offs.services import build_one_off_submission, inherit_machine_choice
from deployments.rules.consent import Machines
from deployments.rules.names import derive_deployment_name
from deployments.selectors import deployment_get
from deployments.sleep.services import wake_and_require_running
from deployments.submission import gate
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import parse_submitted_file
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.checks import require_external_volumes
from node.actors.idempotency import recovers
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message

StringList = Annotated[list[str], Field(default_factory=list, max_length=10_000)]


class RunRequest(Message):
    """A service, and what to do otherwise than it does. At least one of `ID` and `Ensemble` is needed."""

    id: str = Field("", alias="ID", description="Id or name of the deployment; empty: it runs on its own.")
    ensemble: str | dict[str, Any] | None = Field(
        None, alias="Ensemble", description="Has the service; default: the deployment's wanted version."
    )
    service: str = Field(alias="Service", min_length=1, max_length=200)
    command: StringList = Field(alias="Command", description="Default: that of the service.")
    entrypoint: StringList = Field(alias="Entrypoint", description="Default: that of the service.")
    environment: StringList = Field(alias="Environment", description="KEY=VALUE, as in an ensemble.")
    results: StringList = Field(alias="Results", description="Paths that the site keeps after the end.")
    stdin: bool = Field(False, alias="Stdin", description="The command waits for its standard input.")
    tty: bool = Field(
        False, alias="TTY", description="The command gets a terminal, to which `exec` attaches."
    )
    no_dependencies: bool = Field(
        False, alias="NoDependencies", description="Run it even if what the service depends on is not ready."
    )
    name: str = Field("", alias="Name", max_length=200, description="Default: DEPLOYMENT-SERVICE-run.")
    queue: bool = Field(False, alias="Queue", description="Wait if its node has no free capacity now.")
    deadline_s: float | None = Field(
        None, alias="DeadlineSeconds", description="The start fails after this many seconds without progress."
    )
    machines: Machines | None = Field(
        None, alias="Machines", description=f"{MACHINES_HELP} Default: as the deployment."
    )
    agreed: bool = Field(False, alias="Agreed", description="Run it although its price is above the limit.")


class RunResponse(Message):
    """The new deployment, whose only allocation is the task."""

    ensemble_id: str = Field(alias="EnsembleID")


@behavior(
    RUN,
    request=RunRequest,
    response=RunResponse,
    changes=True,
    audit="run a command as {Service}[ of {ID:deployment}]",
)
def deployment_run(call: Call, request: RunRequest) -> RunResponse:
    """Run a command with the image, variables, secrets, volumes and network of a service, on its node.

    The command is a deployment of its own, so the service's deployment does not change.
    """
    deployment = _get_own_deployment(call, request.id) if request.id else None
    if request.ensemble is not None:
        ensemble = parse_submitted_file(request.ensemble).parsed.require_ensemble()
        require_external_volumes(call.invoker, ensemble)
    elif deployment is not None:
        ensemble = load_version_ensemble(deployment.version_id)
    else:
        raise Refusal("invalid_request", "give ID or Ensemble", hint="one of them has to have the service")
    command = OneOffCommand(
        words=request.command,
        entrypoint=request.entrypoint,
        environment=request.environment,
        results=request.results,
        stdin=request.stdin,
        tty=request.tty,
    )
    if deployment is not None and not request.no_dependencies:
        wake_and_require_running(deployment, call.invoker.name)
    submitted = build_one_off_submission(
        call.invoker, deployment, ensemble, request.service, command, dependencies=not request.no_dependencies
    )
    to_run = pin_dataset_versions(call.invoker, submitted.parsed.require_ensemble(), submitted.name_owners)
    machines = inherit_machine_choice(deployment, to_run)
    if request.machines and (request.machines, machines) != (Machines.ANY, Machines.ACCEPTED):
        machines = request.machines
    work = gate.AdmissionRequest(owner=call.invoker, node=call.node, ensemble=to_run, machines=machines)
    gate.require_owner_approval(work, agreed=request.agreed, queue=request.queue)
    project = deployment.name if deployment else derive_deployment_name(ensemble)
    created = submit_deployment(
        owner=call.invoker,
        node=call.node,
        ensemble=submitted,
        now=call.now,
        deadline_s=request.deadline_s,
        name=request.name or f"{project[:30]}-{request.service[:25]}-run",
        queue=request.queue,
        machines=machines,
    )
    return RunResponse(ensemble_id=created.pk)


@recovers(RUN)
def _recover_deployment_run(request: RunRequest, work_id: str) -> RunResponse:
    return RunResponse(ensemble_id=work_id)


def _get_own_deployment(call: Call, key: str) -> Deployment:
    """Return a deployment of the caller. Even an administrator's command would get other volumes and secrets."""
    deployment = deployment_get(call.invoker, key, to=call.path)
    if deployment.owner_id != call.invoker.pk:
        raise Refusal(
            "not_authorized",
            f"only {deployment.owner} may run a command with the volumes and secrets of {deployment.name}",
            status=403,
            hint="exec runs a command inside a service",
            capability=call.path,
        )
    return deployment
