"""Behaviors that need the right to a terminal: run a command, connect from an allocation, show a generated secret."""

from pydantic import Field

from capabilities.models import AuditEntry
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, get_scoped_deployment_id
from deployments import worker_interfaces
from deployments.addresses.behaviors import OpenResponse, PortNamed, issue_port_ticket
from deployments.addresses.rules import HOST_PATTERN
from deployments.browse.rules import CHANGING, FOR_SSH, INTERRUPT, READING
from deployments.exec.messages import ExecOptions
from deployments.exec.services import EXEC, create_exec_session
from deployments.machines.selectors import require_online_machine
from deployments.models import Allocation
from deployments.one_offs.rules import RUN
from deployments.results.copies import find_offline_results
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.secrets.generated import GeneratedSecrets
from deployments.selectors import deployment_get, get_allocation
from deployments.shells.services import is_open_to_shell, open_job_shell
from deployments.sleep.services import wake_and_require_running
from deployments.worker_interfaces import ExecCommand
from node.actors.dispatch import audit_invocation, build_unauthorized_refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message


class ExecRequest(ExecOptions):
    """A command for a running allocation. Without a command, a shell is started: bash, or else sh."""

    ensemble_id: str = Field(alias="EnsembleID")
    allocation_name: str = Field(
        "",
        alias="AllocationName",
        description="Name of the allocation. It may be empty if the deployment has only one.",
    )


class ExecResponse(Message):
    """`Ticket` lets the caller open the WebSocket at `Path` once, until `ExpiresAt`."""

    ticket: str = Field(alias="Ticket")
    path: str = Field(alias="Path")
    expires_at: str = Field(alias="ExpiresAt", description="RFC 3339.")
    allocation_id: str = Field(alias="AllocationID")
    allocation_name: str = Field(alias="AllocationName")
    executor: str = Field(alias="Executor")


@behavior(
    EXEC,
    request=ExecRequest,
    response=ExecResponse,
    changes=True,
    repeatable=True,
    audit="open a terminal in [{AllocationName:service} of ]{EnsembleID:deployment}",
    share=Level.USE,
)
def allocation_exec(call: Call, request: ExecRequest) -> ExecResponse:
    """Run a command inside a running allocation. The response contains a ticket for the WebSocket of its terminal.

    For a failed or stopped job, a container with its files is started. Until that runs, the answer is `waking`.
    """
    command = request.run()
    allocation = get_allocation(
        call.invoker,
        request.ensemble_id,
        request.allocation_name,
        call.path,
        replaced=_only_reads_files(command),
    )
    _require_login(call)
    if command.files in READING and find_offline_results(allocation):
        return _create_ticket(call, allocation, command, "/ws/exec/")
    if not command.attach and command.files in ("", *FOR_SSH) and is_open_to_shell(allocation):
        response = issue_exec_ticket(call, _open_shell(call, allocation), command, "/ws/exec/")
        # A client that remembers the id must get the next shell, and later the running job.
        return response.model_copy(update={"allocation_id": allocation.public_id})
    if allocation.current:
        _require_reachable(call, allocation)
    return issue_exec_ticket(call, allocation, command, "/ws/exec/")


def _only_reads_files(command: ExecCommand) -> bool:
    return bool(command.files) and command.files not in {*CHANGING, INTERRUPT}


class ConnectRequest(PortNamed):
    """A running container, and where it is to connect."""

    host: str = Field(
        alias="Host",
        min_length=1,
        pattern=HOST_PATTERN,
        description="As the container names it, such as localhost.",
    )


@behavior(
    f"{EXEC}/connect",
    request=ConnectRequest,
    response=OpenResponse,
    changes=True,
    audit="connect to port {Port} of {Host} from [{AllocationName:service} of ]{EnsembleID:deployment}",
    share=Level.USE,
)
def allocation_connect(call: Call, request: ConnectRequest) -> OpenResponse:
    """Connect to a TCP port from inside a container's network, as `ssh -L` does. The response is that of `open`."""
    allocation = get_allocation(call.invoker, request.ensemble_id, request.allocation_name, call.path)
    _require_login(call)
    if is_open_to_shell(allocation):
        allocation = _open_shell(call, allocation)
    _require_reachable(call, allocation)
    return issue_port_ticket(call, allocation, request.port, "/ws/port/", host=request.host)


class SecretRevealRequest(Message):
    """A deployment, and a generated secret that its containers have received."""

    ensemble_id: str = Field(alias="EnsembleID")
    name: str = Field(alias="Name", max_length=100, description="Such as generated.shop.PASSWORD_DB.")


class SecretRevealResponse(Message):
    """The value of a generated secret."""

    secret: str = Field(alias="Secret", repr=False)


# Without `changes`, no response is stored for a repeated request. The handler therefore audits its own success.
@behavior(
    f"{EXEC}/secret",
    request=SecretRevealRequest,
    response=SecretRevealResponse,
    audit="show the secret {Name} of {EnsembleID:deployment}",
    share=Level.USE,
)
def reveal_secret(call: Call, request: SecretRevealRequest) -> SecretRevealResponse:
    """Return a generated secret of a deployment to somebody who may open its terminal. Each call is audited."""
    decision = authorize(call.invoker, EXEC)
    if not decision.allowed:
        raise build_unauthorized_refusal(str(call.invoker), EXEC, decision.why)
    deployment = deployment_get(call.invoker, request.ensemble_id, EXEC)
    if call.source == "peer":
        detail = "the reply to a signed message never contains a readable secret"
        raise Refusal("exec_needs_login", detail, status=409, hint="use a login or an API token of this site")
    value = GeneratedSecrets(deployment).reveal_value(request.name)
    audit_invocation(
        call.invoker.did,
        call.path,
        AuditEntry.Outcome.ALLOWED,
        call,
        payload={"EnsembleID": deployment.pk, "Name": request.name},
        token_chain=decision.token_keys,
    )
    return SecretRevealResponse(secret=value)


def _open_shell(call: Call, job: Allocation) -> Allocation:
    """Return the instance of a job's shell. That is a one-off, so it needs the same rights."""
    deployment = job.deployment
    if deployment.owner_id != call.invoker.pk:
        raise Refusal(
            "allocation_not_running",
            f"{job.name} is {job.standing}, and only {deployment.owner} may open a shell in it then",
            status=409,
            hint=f"{DMS} deployments cp fetches its results",
        )
    decision = authorize(call.invoker, RUN)
    if not decision.allowed:
        raise build_unauthorized_refusal(str(call.invoker), RUN, decision.why)
    if get_scoped_deployment_id(call.invoker):
        raise build_unauthorized_refusal(
            str(call.invoker), RUN, "this API token is limited to one deployment"
        )
    return open_job_shell(job, call.now)


def _require_reachable(call: Call, allocation: Allocation) -> None:
    if allocation.stopping or allocation.status != Allocation.Status.RUNNING:
        wake_and_require_running(allocation.deployment, call.invoker.name)
    require_online_machine(allocation)


def _require_login(call: Call) -> None:
    if call.source == "peer":
        raise Refusal(
            "exec_needs_login",
            "a terminal needs a WebSocket of this site, which accepts only logins and API tokens of its accounts",
            status=409,
            hint=f"{DMS} exec --url URL --token TOKEN",
        )


def issue_exec_ticket(
    call: Call, allocation: Allocation, command: ExecCommand, socket_path: str
) -> ExecResponse:
    """Issue the ticket for a command inside a running allocation. `socket_path` is the path of the WebSocket."""
    if worker_interfaces.WORKER_INTERFACES.terminals is None:
        raise Refusal("exec_unavailable", "this process cannot run commands inside services", status=503)
    if command.files == INTERRUPT and not allocation.abilities.adds_job_init:
        raise Refusal("exec_failed", "only a job in a container can be interrupted", status=409)
    reads = _only_reads_files(command)
    if allocation.status != Allocation.Status.RUNNING and not (
        reads and allocation.status in states.ALLOCATION_TERMINAL
    ):
        reason = allocation.deployment.waits_for_machine and allocation.deployment.reason
        raise Refusal(
            "allocation_not_running",
            reason or f"{allocation.name} is {allocation.standing}: a command needs a running service",
            status=409,
            hint=f"{DMS} show tells why it does not run, and {DMS} logs shows its log",
        )
    return _create_ticket(call, allocation, command, socket_path)


def _create_ticket(
    call: Call, allocation: Allocation, command: ExecCommand, socket_path: str
) -> ExecResponse:
    session, ticket = create_exec_session(
        allocation=allocation,
        owner=call.invoker,
        command=command,
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return ExecResponse(
        ticket=ticket,
        path=f"{socket_path}{ticket}/",
        expires_at=session.expires_at.isoformat(),
        allocation_id=allocation.public_id,
        allocation_name=str(allocation),
        executor=allocation.executor,
    )
