"""Requests and responses of the behaviors of deployments. Their members have the names that the original uses."""

from datetime import datetime
from typing import Annotated, Any, Literal, TypedDict

from pydantic import Field, StringConstraints, ValidationInfo, field_validator

from capabilities.rules.times import parse_time_or_span
from deployments.allocations.rules.usage import AllocationUsage
from deployments.chains.rules import AFTER_MAX
from deployments.ensemble.workload.model import GRACE_MAX_S
from deployments.formats.answers import Doubt, NamedVolume, PublicPort, Reason
from deployments.formats.entries import DIGEST
from deployments.formats.manifest import Manifest
from deployments.logs.rules.query import CONTEXT_MAX, PREVIOUS, SEARCH_MAX, LogQuery
from deployments.quotas.rules import RUNTIME_MAX_S
from deployments.rules.consent import Machines
from deployments.rules.outcomes import Outcome
from deployments.rules.overrides import Setting
from deployments.selectors import AllocationView
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped

PUBLIC_HELP = (
    "Ports that people open without a login: allocation, port, access, web_name, domain, link_ends_at, words."
)
REASON_CODE_HELP = "Identifies the reason, for programs. Reasons of releases before 0.6 have none."
REASON_FIELDS_HELP = "The names and figures in the reason."
OUTCOME_HELP = f"How the deployment has ended: {', '.join(Outcome)}; left out until it ends."
PULL_HELP = "Ask the registries for the images that the tags name now, and run those."
AGREED_HELP = "Deploy it also if it costs more than the amount above which you want to be asked."
AFTER_HELP = "It holds no capacity until these have ended, and then waits in the queue."
MACHINES_HELP = (
    "Whose machines it may use: this site's `own`, also those of `accepted` sites, or `any`. With `any`, secrets, "
    "registry logins and files still go only to accepted sites, and to those that the request names."
)
UPLOAD_HELP = "For a compose file: the id of the upload with its project folder."
ON_HELP = "Run only on this machine or site: a name from the list of machines, a peer id or a DID."
RESET_HELP = (
    "Settings to take from the file again. Otherwise an earlier `On`, `MaxRuntimeSeconds` or resize still holds, "
    "unless the file has changed that setting."
)
CONSENT_HELP = (
    "Sites that have a place for it once its owner accepts them: site (DID), name, machines, price."
)
USAGE_HELP = "With IncludeUsage: what each allocation uses now, as in /dms/node/allocation/stats."
# The original writes a status as its place in this order.
ORIGINAL_STATES = (
    "Preparing", "Generating", "Committing", "Provisioning", "Running", "Updating", "Failed", "ShuttingDown",
    "Completed",
)  # fmt: skip
GO_ZEROS = (0, "", "0001-01-01T00:00:00Z")
SILENT_HELP = "Its sites and nodes that do not answer. They get the desired state when they are back."
UNREACHED_HELP = "Sites and nodes that could not be told yet to stop their part of the deployment."


class After(Message):
    """A deployment or an array for whose end new work waits."""

    name: str = Field(alias="Name", min_length=1, max_length=300, description="Its id or name.")
    any_end: bool = Field(False, alias="AnyEnd", description="It need not succeed.")
    results: str = Field(
        "", alias="Results", max_length=1_000, description="The folder at which its results are mounted."
    )


class NewDeploymentRequest(Message):
    """An ensemble, as YAML text or as a parsed document, and how to deploy it."""

    ensemble: str | dict[str, Any] = Field(
        alias="Ensemble",
        description="The ensemble or compose file: YAML or JSON text, or an object.",
        examples=[{"services": {"hello": {"image": "dms.local/base:1", "command": "echo hello"}}}],
    )
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="The start fails after this many seconds without progress; default: 600.",
    )
    max_runtime_s: float | None = Field(
        None,
        alias="MaxRuntimeSeconds",
        gt=0,
        le=RUNTIME_MAX_S,
        description="Seconds after Running at which it is stopped; a shorter max_runtime of the ensemble wins.",
    )
    name: str = Field(
        "",
        alias="Name",
        max_length=60,
        description="Name that people see; default: metadata.name of the ensemble.",
    )
    note: str = Field("", alias="Note", max_length=200, description="A remark for the history.")
    team: str = Field(
        "",
        alias="Team",
        max_length=130,
        description="ORGANISATION/TEAM whose members see the deployment too.",
    )
    queue: bool = Field(
        False, alias="Queue", description="Wait in the queue if the ensemble does not fit now."
    )
    queue_s: float | None = Field(
        None, alias="QueueSeconds", gt=0, description="Longest time in the queue, in seconds; default: a day."
    )
    strict: bool = Field(False, alias="Strict", description="Refuse an ensemble that causes warnings.")
    replace: bool = Field(
        False,
        alias="Replace",
        description="Replace your deployments of the same name. They run until this one is prepared, and keep running "
        "if that fails.",
    )
    pull: bool = Field(False, alias="Pull", description=PULL_HELP)
    machines: Machines | None = Field(
        None, alias="Machines", description=f"{MACHINES_HELP} Default: any, but `Replace` keeps own."
    )
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    reset: list[Setting] = Field(
        default_factory=list, alias="Reset", description=f"For `Replace`. {RESET_HELP}"
    )
    upload: str | None = Field(None, alias="Upload", max_length=64, description=UPLOAD_HELP)
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)
    after: list[After] = Field(
        default_factory=list, alias="After", max_length=AFTER_MAX, description=AFTER_HELP
    )
    checkpoints: dict[str, Annotated[str, StringConstraints(pattern=f"^{DIGEST.pattern}$")]] = Field(
        default_factory=dict,
        alias="Checkpoints",
        description="By the name of a job: the results that it continues with, as the digest of a bundle that "
        "`results/checkpoint/` of any site has named, and that you have uploaded.",
    )


class NewDeploymentResponse(Message):
    """`Status` is OK, and `EnsembleID` is the id of the new deployment."""

    status: str = Field(alias="Status")
    ensemble_id: str | None = Field(None, alias="EnsembleID")
    error: str | None = Field(None, alias="Error")
    warnings: list[Shaped[Doubt]] = Field(
        default_factory=list,
        alias="Warnings",
        description="Validation warnings, such as fields without effect: path, line, column, message, hint.",
    )
    replaced: list[str] = Field(
        default_factory=list,
        alias="Replaced",
        description="The ids of the deployments that end once this one is prepared.",
    )
    volumes: list[Shaped[NamedVolume]] = Field(
        default_factory=list,
        alias="Volumes",
        description="Volumes that it mounts by name: name, exists, similar (an existing name close to a new one).",
    )
    public: list[Shaped[PublicPort]] | None = Field(None, alias="Public", description=PUBLIC_HELP)


class DeploymentListRequest(Message):
    """Filters, order and page of the list; every field is optional."""

    metadata: dict[str, str] = Field(default_factory=dict, alias="Metadata")
    limit: int = Field(100, alias="Limit", ge=0, le=1000, description="0: the default.")
    offset: int = Field(0, alias="Offset", ge=0)
    status: list[str] = Field(default_factory=list, alias="Status")
    created_after: str | None = Field(None, alias="CreatedAfter", description="RFC 3339.")
    created_before: str | None = Field(None, alias="CreatedBefore", description="RFC 3339.")
    updated_after: str | None = Field(None, alias="UpdatedAfter", description="RFC 3339.")
    updated_before: str | None = Field(None, alias="UpdatedBefore", description="RFC 3339.")
    series: str = Field(
        "", alias="Series", max_length=64, description="List the runs of this one, such as `array:ID`."
    )
    sort_by: str = Field(
        "-created_at", alias="SortBy", description="A field; with `-` before it, descending."
    )

    @field_validator("limit", "sort_by", "created_before", "updated_before")
    @classmethod
    def _default_for_zero(cls, value: int | str | None, info: ValidationInfo) -> Any:
        """Go writes the zero value of a member that was never set."""
        return cls.model_fields[str(info.field_name)].default if value in GO_ZEROS else value

    @field_validator("status", mode="before", json_schema_input_type=list[str | int])
    @classmethod
    def _convert_status_numbers(cls, value: Any) -> Any:
        numbered = dict(enumerate(ORIGINAL_STATES))
        if not isinstance(value, list):
            return value
        return [numbered.get(status, str(status)) if isinstance(status, int) else status for status in value]


class DeploymentListResponse(Message):
    """The status of each deployment by id, in the requested order; `Total` counts all that match."""

    deployments: dict[str, str] = Field(alias="Deployments")
    outcomes: dict[str, str] | None = Field(
        None, alias="Outcomes", description="How each of them ended, by id; only those that have ended."
    )
    public: list[str] | None = Field(
        None, alias="Public", description="The ids of those with a port that people open without a login."
    )
    total: int = Field(0, alias="Total")


class DeploymentRequest(Message):
    """A deployment, by id or name."""

    id: str = Field(alias="ID")


GRACE_HELP = "Seconds until containers on this site are killed; 0: at once. Default: as the ensemble says."


class ShutdownRequest(DeploymentRequest):
    """A deployment, by id or name, and the time that its containers get to end by themselves."""

    grace_s: float | None = Field(None, alias="GraceSeconds", ge=0, le=GRACE_MAX_S, description=GRACE_HELP)


class DeploymentStatusRequest(DeploymentRequest):
    """A deployment, by id or name, and whether the response includes what it uses, and the engine's next step."""

    include_usage: bool = Field(False, alias="IncludeUsage")
    include_plan: bool = Field(False, alias="IncludePlan")


class PlannedAction(Message):
    """Something that the engine does, and why."""

    action: str = Field(description="A few words, such as: ask for bids for, commit, prepare, start, fail.")
    subject: str = Field(description="The allocations or the site that it concerns; may be empty.")
    reason: str


class NextStep(Message):
    """The engine's next actions, and what it then waits for. Both are empty if all is as it should be."""

    actions: list[PlannedAction]
    waits_for: list[str]


class QueuePlace(Message):
    """The deployment's place in the queue, the length of the queue, and since and until when the deployment waits."""

    place: int = Field(alias="Place")
    of: int = Field(alias="Of")
    since: str = Field(alias="Since", description="RFC 3339.")
    until: str = Field("", alias="Until", description="When it stops waiting, at the latest; RFC 3339.")
    why: str = Field("", alias="Why", description="Why it has this place.")


class DeploymentStatusResponse(Message):
    """The deployment's status and the reason for it."""

    status: str = Field(alias="Status")
    outcome: str | None = Field(None, alias="Outcome", description=OUTCOME_HELP)
    unreached: list[str] | None = Field(None, alias="Unreached", description=UNREACHED_HELP)
    error: str = Field("", alias="Error")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    queue: QueuePlace | None = Field(None, alias="Queue", description="Only while it waits in the queue.")
    public: list[Shaped[PublicPort]] | None = Field(None, alias="Public", description=PUBLIC_HELP)
    usage: dict[str, Shaped[AllocationUsage]] | None = Field(None, alias="Usage", description=USAGE_HELP)
    plan: NextStep | None = Field(None, alias="Plan", description="Only with IncludePlan.")


class DeploymentManifestResponse(Message):
    """The manifest: which allocation runs where, at which address, with which ports."""

    manifest: Shaped[Manifest] = Field(alias="Manifest")
    error: str = Field("", alias="Error")


class DeploymentLogsRequest(Message):
    """The part of an allocation's log to return.

    `AllocationName` is `node.allocation`, or the allocation's name alone where that is unambiguous. With `~ROUND`
    at its end it means one instance, also a replaced one.
    """

    ensemble_id: str = Field(alias="EnsembleID")
    allocation_name: str = Field("", alias="AllocationName")
    tail: int | None = Field(
        None, alias="Tail", ge=0, le=100_000, description="Only this many lines, the last."
    )
    stream: Literal["both", "stdout", "stderr"] = Field("both", alias="Stream")
    since: str = Field(
        "",
        alias="Since",
        description="Only lines from this time on: RFC 3339, a day, or how long ago (10m, 7d).",
    )
    until: str = Field("", alias="Until", description="Only lines up to this time; same form as Since.")
    search: str = Field("", alias="Search", max_length=SEARCH_MAX, description="Only lines with this text.")
    ignore_case: bool = Field(False, alias="IgnoreCase")
    context: int = Field(
        0, alias="Context", ge=0, le=CONTEXT_MAX, description="Number of lines before and after each match."
    )
    timestamps: bool = Field(False, alias="Timestamps", description="Put the time before each line.")
    attempt: int = Field(
        0,
        alias="Attempt",
        ge=PREVIOUS,
        description="Number of the attempt; 0: the newest, -1: the one before.",
    )

    def build_query(self, stream: str, now: datetime) -> LogQuery:
        """Return the query for one stream."""
        return LogQuery(
            stream=stream,
            tail=self.tail,
            since=parse_time_or_span("Since", self.since, now) if self.since else None,
            until=parse_time_or_span("Until", self.until, now) if self.until else None,
            search=self.search,
            ignore_case=self.ignore_case,
            context=self.context,
            timestamps=self.timestamps,
            attempt=self.attempt,
        )


class DeploymentLogsResponse(Message):
    """The folder with stdout.log and stderr.log, and the newest part of the requested lines as text."""

    logs_written_to: str = Field(alias="LogsWrittenTo")
    error: str = Field("", alias="Error")
    stdout: str = Field("", alias="Stdout")
    stderr: str = Field("", alias="Stderr")
    attempts: list[int] = Field(
        default_factory=list, alias="Attempts", description="Numbers of the attempts whose logs are kept."
    )
    notices: list[str] = Field(
        default_factory=list,
        alias="Notices",
        description="Which parts are missing, and which attempt wrote the log if it is not the newest.",
    )


class DeploymentInfoRequest(DeploymentStatusRequest):
    """A deployment, by id or name, and what the response includes."""

    include_logs: bool = Field(False, alias="IncludeLogs")
    include_replaced: bool = Field(
        False, alias="IncludeReplaced", description="`Allocations` also has the instances that do not serve."
    )
    allocation_names: list[str] = Field(default_factory=list, alias="AllocationNames")


class TimelineEntry(TypedDict):
    """One line of a deployment's timeline. The fields of `data` depend on its `kind`."""

    at: str
    actor: str
    kind: str
    text: str
    data: dict[str, object]


class DeploymentInfoResponse(Message):
    """Status, manifest, allocations and timeline in one response."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    status: str = Field(alias="Status")
    outcome: str | None = Field(None, alias="Outcome", description=OUTCOME_HELP)
    unreached: list[str] | None = Field(None, alias="Unreached", description=UNREACHED_HELP)
    reason: str = Field("", alias="Reason")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    reasons: list[Shaped[Reason]] = Field(default_factory=list, alias="Reasons")
    manifest: Shaped[Manifest] = Field(alias="Manifest")
    allocations: list[Shaped[AllocationView]] = Field(alias="Allocations")
    events: list[Shaped[TimelineEntry]] = Field(alias="Events")
    logs: dict[str, dict[str, str]] | None = Field(None, alias="Logs")
    usage: dict[str, Shaped[AllocationUsage]] | None = Field(None, alias="Usage", description=USAGE_HELP)
    queue: QueuePlace | None = Field(None, alias="Queue", description="Only while it waits in the queue.")
    error: str = Field("", alias="Error")


class DeploymentShutdownResponse(Message):
    """`OK` means that the shutdown has begun; the deployment's status tells when it is complete."""

    ok: bool = Field(alias="OK")
    error: str = Field("", alias="Error")
    offline: list[str] | None = Field(
        None, alias="Offline", description="Offline machines, on which it may run until the next contact."
    )


class DeploymentStartRequest(Message):
    """A deployment, by id or name, and the allocations to start; without names, all that have not completed."""

    id: str = Field(alias="ID")
    allocation_names: list[str] = Field(
        default_factory=list,
        alias="AllocationNames",
        max_length=1000,
        description="Allocations that have ended. Without any, those that have completed stay as they are, "
        "unless everything has: then all of it runs again.",
    )
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="An ended deployment fails to start after this many seconds without progress.",
    )
    queue: bool = Field(
        False,
        alias="Queue",
        description="An ended deployment waits if it does not fit now, also at later starts.",
    )
    resume: bool | None = Field(
        None,
        alias="Resume",
        description="Whether jobs continue with their results. By default they do, unless they have finished.",
    )
    force: bool = Field(
        False,
        alias="Force",
        description="Start although that deletes results which a machine could not store, and holds in a container.",
    )
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)


class DeploymentStartResponse(Message):
    """`Started` has the names of the allocations that start; those that run already are not among them."""

    ok: bool = Field(True, alias="OK")
    id: str = Field(alias="ID")
    started: list[str] = Field(alias="Started")
    unreached: list[str] | None = Field(None, alias="Unreached", description=SILENT_HELP)
    error: str = Field("", alias="Error")
