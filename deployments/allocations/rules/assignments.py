"""The site's assignment for an instance, the time limit of its stop, and the node's reports about it."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from capabilities.config.numbers import NUMBERS
from capabilities.rules.supplies import Holder
from deployments.ensemble.model import AllocationSpec, AllocationType
from deployments.ensemble.workload.model import GRACE_MAX_S
from deployments.rules.failures import Cause
from deployments.rules.progress import ProgressKind
from deployments.scripts.pins import Pins


class DesiredAction(StrEnum):
    """The site's wish for an instance."""

    PREPARE = "prepare"
    START = "start"
    RUN = "run"
    STOP = "stop"
    DRAIN = "drain"  # stop it when its `drain_period` or its connections have ended


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """An instance for which its node may have something to do.

    At `due_at` the node may act on the wish; one that runs may then count as up. Without a time, it waits for other
    instances or for its health check, or it is up.
    """

    key: str
    deployment_id: str
    execution_id: str
    wish: DesiredAction
    due_at: datetime | None
    holder: Holder = ()  # whose part of the node's threads it takes
    level: int = 0
    running: bool = False  # its start is stored
    restarting: bool = False


@dataclass(frozen=True, slots=True)
class ExecutionEnd:
    """How an execution ended: its named cause, a sentence about it, and its exit code and time if they are known."""

    cause: Cause
    detail: str = ""
    exit_code: int | None = None
    at: datetime | None = None
    had_oom_kill: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceReport:
    """News of one attempt of an instance. The site ignores a report that is late or comes twice."""

    key: str
    deployment_id: str
    attempt: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgressReport(InstanceReport):
    """A text about the work or the wait of a node."""

    text: str
    kind: ProgressKind = ProgressKind.WORKING


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedReport(InstanceReport):
    """The instance has everything for its start.

    In an update, `predecessor_ports` are the ports of the instance before it, and `blocked_reason` says why
    that instance has to end first.
    """

    predecessor_ports: tuple[str, ...] | None = None
    blocked_reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedReport(InstanceReport):
    """The execution runs.

    `image_check` is the health check that the image brings. `notes` say what the node could not do as it was asked.
    `exposed` are the TCP ports that the image or the ensemble names. `pins` are the versions of its Python packages.
    """

    at: datetime
    address: str = ""
    image_check: Mapping[str, object] | None = None
    notes: tuple[str, ...] = ()
    exposed: tuple[int, ...] = ()
    pins: Pins | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EndedReport(InstanceReport):
    """The attempt is over. After a failed preparation it is the next attempt, which nobody has opened."""

    ending: ExecutionEnd


@dataclass(frozen=True, slots=True)
class ReportReceipt:
    """The site's answer to a report. `refusal` says why a started execution has no resources, and must not go on."""

    stored: bool
    refusal: str = ""


def resolve_stop_timeout_s(spec: AllocationSpec) -> float:
    """Return the declared stop timeout, or else the default, which is longer for a job with results."""
    if spec.workload.stop_grace_period is not None:
        return min(spec.workload.stop_grace_period / 1e9, GRACE_MAX_S)
    if spec.type == AllocationType.TASK and spec.results and not spec.workload.is_from_compose_file:
        return NUMBERS.job_stop_grace_s
    return NUMBERS.allocation_stop_grace_s
