"""The behavior that runs a command inside an allocation. Its response contains the ticket for a WebSocket."""

from __future__ import annotations

from pydantic import Field, field_validator

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments import outside
from deployments.browse.rules import CHANGING, Act
from deployments.exec.services import EXEC, exec_ask
from deployments.models import Allocation
from deployments.outside import Command
from deployments.rules import states
from deployments.selectors import allocation_get
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message

SIZE_MAX = 1_000


class ExecOptions(Message):
    """A command and its terminal. Without a command, a shell is started: bash, or else sh."""

    command: list[str] = Field(default_factory=list, alias="Command", max_length=1_024)
    tty: bool = Field(
        False, alias="TTY", description="Give the command a terminal, which combines stdout and stderr."
    )
    rows: int = Field(24, alias="Rows", ge=1, le=SIZE_MAX)
    columns: int = Field(80, alias="Columns", ge=1, le=SIZE_MAX)
    term: str = Field("xterm-256color", alias="Term", pattern=r"^[A-Za-z0-9._+-]{1,40}$")
    user: str = Field("", alias="User", max_length=64, pattern=r"^[A-Za-z0-9._:-]*$")
    attach: bool = Field(
        False,
        alias="Attach",
        description="Run nothing: the input goes to the allocation's own process, which `stdin_once` lets wait for it.",
    )
    files: Act = Field(
        "",
        alias="Files",
        description="Run nothing: work on files, and `Command` has a path. docs/files.md describes what is possible.",
    )

    @field_validator("command")
    @classmethod
    def _bounded(cls, words: list[str]) -> list[str]:
        size = sum(len(word.encode()) + 1 for word in words)
        if size > NUMBERS.exec_command_max_bytes:
            raise ValueError(
                f"the command has {size} bytes, but at most {NUMBERS.exec_command_max_bytes} are allowed"
            )
        if words and not words[0]:
            raise ValueError("the first word names the program and must not be empty")
        return words

    def run(self) -> Command:
        """Return the command for the executor."""
        return Command(
            argv=tuple(self.command),
            tty=self.tty,
            rows=self.rows,
            columns=self.columns,
            term=self.term,
            user=self.user,
            attach=self.attach,
            files=self.files,
        )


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


@behavior(EXEC, request=ExecRequest, response=ExecResponse, changes=True)
def allocation_exec(call: Call, request: ExecRequest) -> ExecResponse:
    """Run a command inside a running allocation. The response contains a ticket for the WebSocket of its terminal."""
    allocation = allocation_get(call.invoker, request.ensemble_id, request.allocation_name, call.path)
    if call.source == "peer":
        raise Refusal(
            "exec_needs_login",
            "a terminal needs a WebSocket of this site, which accepts only logins and API tokens of its accounts",
            status=409,
            hint=f"{DMS} exec --url URL --token TOKEN",
        )
    return exec_ticket(call, allocation, request.run(), "/ws/exec/")


def exec_ticket(call: Call, allocation: Allocation, command: Command, door: str) -> ExecResponse:
    """Issue the ticket for a command inside a running allocation. `door` is the path of the WebSocket."""
    if outside.OUTSIDE.terminals is None:
        raise Refusal("exec_unavailable", "this process cannot run commands inside allocations", status=503)
    reads = command.files and command.files not in CHANGING
    if allocation.status != Allocation.Status.RUNNING and not (
        reads and allocation.status in states.ALLOCATION_TERMINAL
    ):
        raise Refusal(
            "allocation_not_running",
            f"allocation {allocation} is {allocation.status}: a command needs a running allocation",
            status=409,
            hint=f"{DMS} show tells why it does not run, and {DMS} logs shows its log",
        )
    session, ticket = exec_ask(
        allocation=allocation,
        owner=call.invoker,
        command=command,
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return ExecResponse(
        ticket=ticket,
        path=f"{door}{ticket}/",
        expires_at=session.expires_at.isoformat(),
        allocation_id=allocation.pk,
        allocation_name=str(allocation),
        executor=allocation.executor,
    )
