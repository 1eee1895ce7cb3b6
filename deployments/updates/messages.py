"""Requests and responses of the behaviors that change a deployment, or show its versions."""

from typing import Annotated, Any, Self

from pydantic import Field, model_validator

from deployments.ensemble.limits import SERVICE_REPLICAS
from deployments.formats.answers import Reason
from deployments.messages import (
    AGREED_HELP,
    CONSENT_HELP,
    MACHINES_HELP,
    ON_HELP,
    PULL_HELP,
    RESET_HELP,
    UPLOAD_HELP,
    DeploymentRequest,
)
from deployments.quotas.rules import RUNTIME_MAX_S
from deployments.rules.consent import Machines, Stranger
from deployments.rules.names import NAME_MAX
from deployments.rules.overrides import Setting
from deployments.updates.rules.difference import Difference
from deployments.updates.selectors import Entry
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.profile.rules.money import TotalDocument

# The largest number that every database stores in the column of a version.
NUMBER_MAX = 2**31 - 1
ENSEMBLE_HELP = "The whole ensemble or compose file: YAML or JSON text, or an object."
STRICT_HELP = "Refuse an ensemble that causes warnings."
PRICE_HELP = "The sum for an hour: amounts by currency, unpriced (how many parts have no price), words."
REPLICAS_HELP = "The number of replicas, by the name of a service."
SPREAD_HELP = "Whether the replicas of these services go to different machines. Default: as it is."
KEEP_HELP = (
    "A rollback keeps the numbers of replicas, and by default passes over versions that only changed those."
)
RECREATE_HELP = "The services that get new containers, although nothing of them differs."
MAX_RUNTIME_HELP = "Seconds for which it may run, unless the file allows less. Default: as it is."
DISCARDS_HELP = "The services that lose their own files although their definition is unchanged."
SKIP_HELP = "A rollback runs no completed task again."
Replicas = dict[str, Annotated[int, Field(ge=0, le=SERVICE_REPLICAS.most, strict=True)]]


class ChangeOptions(Message):
    """The options of every request for a new version."""

    note: str = Field("", alias="Note", max_length=200, description="A remark for the history.")
    base_version: int | None = Field(
        None,
        alias="BaseVersion",
        ge=1,
        le=NUMBER_MAX,
        description="The version on which the change is based. If another is wanted by now, the response is 409.",
    )
    canary: int = Field(
        0,
        alias="Canary",
        ge=0,
        le=1000,
        description="Pause the rolling update after this many replicas, until promote; 0: never.",
    )
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="Roll back after this many seconds without progress; default: 600.",
    )
    machines: Machines | None = Field(
        None, alias="Machines", description=f"{MACHINES_HELP} Default: as it is."
    )
    resume: bool = Field(
        False, alias="Resume", description="Jobs that have finished also continue with their results."
    )
    no_resume: bool = Field(
        False, alias="NoResume", description="The jobs that start again begin without their results."
    )
    queue: bool = Field(False, alias="Queue", description="An ended deployment waits if it does not fit now.")
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)

    @model_validator(mode="after")
    def _require_one_resume_choice(self) -> Self:
        if self.resume and self.no_resume:
            raise ValueError("Resume excludes NoResume")
        return self

    @property
    def resume_choice(self) -> bool | None:
        """Whether jobs continue with their results; None leaves it to their state."""
        return self.resume if self.resume or self.no_resume else None


class UpdateRequest(ChangeOptions):
    """A deployment, by id or name, and the ensemble of its next version."""

    id: str = Field(alias="EnsembleID")
    ensemble: str | dict[str, Any] = Field(alias="Ensemble", description=ENSEMBLE_HELP)
    pull: bool = Field(False, alias="Pull", description=PULL_HELP)
    recreate: list[str] = Field(default_factory=list, alias="Recreate", description=RECREATE_HELP)
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    max_runtime_s: float | None = Field(
        None, alias="MaxRuntimeSeconds", gt=0, le=RUNTIME_MAX_S, description=MAX_RUNTIME_HELP
    )
    reset: list[Setting] = Field(default_factory=list, alias="Reset", description=RESET_HELP)
    upload: str | None = Field(None, alias="Upload", max_length=64, description=UPLOAD_HELP)
    strict: bool = Field(False, alias="Strict", description=STRICT_HELP)


class RollbackRequest(ChangeOptions):
    """A deployment, by id or name, and the version whose ensemble it gets again."""

    id: str = Field(alias="ID")
    to: int | None = Field(
        None, alias="To", ge=1, le=NUMBER_MAX, description="Default: the last version that was up before."
    )
    keep_copies: bool = Field(False, alias="KeepCopies", description=KEEP_HELP)
    skip_tasks: bool = Field(False, alias="SkipTasks", description=SKIP_HELP)


class ScaleRequest(ChangeOptions):
    """A deployment, by id or name, and the numbers of replicas that some of its services get."""

    id: str = Field(alias="ID")
    replicas: Replicas = Field(alias="Replicas", min_length=1, description=REPLICAS_HELP)
    spread: bool | None = Field(None, alias="Spread", description=SPREAD_HELP)


class JobLimits(Message):
    """New limits for the only allocation of a deployment. Those that are left out stay as they are."""

    ram_bytes: int | None = Field(None, alias="RAMBytes", ge=1, lt=2**53)
    disk_bytes: int | None = Field(None, alias="DiskBytes", ge=1, lt=2**53)
    max_runtime_s: float | None = Field(None, alias="MaxRuntimeSeconds", ge=0.001, le=RUNTIME_MAX_S)


class ResizeRequest(ChangeOptions):
    """A deployment, by id or name, and its new limits."""

    id: str = Field(alias="ID")
    limits: JobLimits = Field(alias="Limits")


class UpdateResponse(Message):
    """`OK` means that the version is accepted. Its entry in the history tells how far its update is."""

    ok: bool = Field(True, alias="OK")
    error: str = Field("", alias="Error")
    id: str = Field(alias="ID")
    version: int = Field(alias="Version", description="The number of the version that is wanted now.")
    changed: bool = Field(alias="Changed", description="False: nothing differs, and no version was made.")


class ChangePlanRequest(Message):
    """An ensemble, the number of an earlier version, numbers of replicas, or limits, as the next version.

    With none of them, it is the last version that was up before.
    """

    id: str = Field("", alias="ID", description="The deployment, by id or name. Empty: `Name` says which.")
    name: str = Field(
        "",
        alias="Name",
        max_length=2 * NAME_MAX + 1,
        description="Without ID: your deployment of this name, which need not exist; also OWNER/NAME or an id. "
        "Default: the name that the ensemble gives.",
    )
    ensemble: str | dict[str, Any] | None = Field(None, alias="Ensemble", description=ENSEMBLE_HELP)
    to: int | None = Field(None, alias="To", ge=1, le=NUMBER_MAX, description="As for a rollback.")
    keep_copies: bool = Field(False, alias="KeepCopies", description=KEEP_HELP)
    skip_tasks: bool = Field(False, alias="SkipTasks", description=SKIP_HELP)
    limits: JobLimits | None = Field(None, alias="Limits")
    replicas: Replicas | None = Field(None, alias="Replicas", min_length=1, description=REPLICAS_HELP)
    spread: bool | None = Field(None, alias="Spread", description=SPREAD_HELP)
    pull: bool = Field(False, alias="Pull", description=PULL_HELP)
    recreate: list[str] = Field(default_factory=list, alias="Recreate", description=RECREATE_HELP)
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    max_runtime_s: float | None = Field(
        None, alias="MaxRuntimeSeconds", gt=0, le=RUNTIME_MAX_S, description=MAX_RUNTIME_HELP
    )
    reset: list[Setting] = Field(default_factory=list, alias="Reset", description=RESET_HELP)
    upload: str | None = Field(None, alias="Upload", max_length=64, description=UPLOAD_HELP)
    strict: bool = Field(False, alias="Strict", description=STRICT_HELP)
    machines: Machines | None = Field(
        None, alias="Machines", description=f"{MACHINES_HELP} Default: as it is."
    )


class ChangePlanResponse(Message):
    """The difference of a version, and its outlook now."""

    id: str = Field("", alias="ID", description="Empty if the deployment has yet to be created.")
    name: str = Field(alias="Name")
    base: Entry | None = Field(None, alias="Base", description="The wanted version, to which it is compared.")
    to: int | None = Field(None, alias="To", description="For a rollback, the version that comes back.")
    changed: bool = Field(alias="Changed", description="False: nothing differs.")
    difference: Difference = Field(alias="Difference")
    stays: list[str] = Field(
        default_factory=list, alias="Stays", description="The other things that stay, in words."
    )
    notes: list[str] = Field(
        default_factory=list, alias="Notes", description="Sentences to read first, such as on new volumes."
    )
    fits: bool = Field(alias="Fits")
    reasons: list[Shaped[Reason]] = Field(alias="Reasons", description="Every failed check, as in a plan.")
    price_before: Shaped[TotalDocument] = Field(alias="PriceBefore", description=PRICE_HELP)
    price_after: Shaped[TotalDocument] = Field(alias="PriceAfter", description=PRICE_HELP)
    lent: bool = Field(False, alias="Lent", description="A machine of another site takes part.")
    ask: str = Field("", alias="Ask", description="Why the caller has to agree; empty: nothing to ask.")
    discards_unchanged: list[str] | None = Field(None, alias="DiscardsUnchanged", description=DISCARDS_HELP)
    starts_empty: list[str] | None = Field(
        None,
        alias="StartsEmpty",
        description="The finished jobs that run again, and begin without their results unless `Resume` is set.",
    )
    consent: list[Shaped[Stranger]] | None = Field(None, alias="Consent", description=CONSENT_HELP)


class HistoryRequest(DeploymentRequest):
    """A deployment, by id or name, and a page of its versions."""

    limit: int = Field(100, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0, le=NUMBER_MAX)


class HistoryResponse(Message):
    """The versions, the newest first; `Total` counts all that are kept."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    versions: list[Entry] = Field(alias="Versions")
    total: int = Field(alias="Total")


class DifferenceRequest(DeploymentRequest):
    """A deployment, by id or name, and two of its versions."""

    before: int | None = Field(
        None, alias="From", ge=1, le=NUMBER_MAX, description="Default: the last one that was up before `To`."
    )
    after: int | None = Field(None, alias="To", ge=1, le=NUMBER_MAX, description="Default: the wanted one.")


class DifferenceResponse(Message):
    """How two versions differ. Those who may not change the deployment get no values."""

    id: str = Field(alias="ID")
    before: int | None = Field(None, alias="From", description="Left out if `To` is the first version.")
    after: int = Field(alias="To")
    difference: Difference = Field(alias="Difference")
