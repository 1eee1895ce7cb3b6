"""Requests and responses of the behaviors of schedules."""

from datetime import datetime
from typing import Annotated, Any

from pydantic import Field

from capabilities.rules.statements import Statement
from capabilities.statement_columns import load_reason
from deployments.ensemble.model import IfMissed, IfRunning
from deployments.messages import (
    AGREED_HELP,
    MACHINES_HELP,
    ON_HELP,
    REASON_CODE_HELP,
    REASON_FIELDS_HELP,
    RESET_HELP,
    UPLOAD_HELP,
)
from deployments.quotas.rules import RUNTIME_MAX_S
from deployments.rules.consent import Machines
from deployments.rules.names import NAME_MAX
from deployments.rules.overrides import Setting
from deployments.updates.rules.difference import Difference
from node.actors.rules.message import Message

StringList = Annotated[list[str], Field(default_factory=list, max_length=10_000)]
WHEN_HELP = 'A cron line such as "0 3 * * *", "@daily", or an interval such as "every 1h".'


class OneOff(Message):
    """A command that runs as a service would, as in `/dms/node/deployment/run`."""

    id: str = Field("", alias="ID", max_length=200, description="Your deployment; empty: it runs on its own.")
    service: str = Field(alias="Service", min_length=1, max_length=200)
    command: StringList = Field(alias="Command")
    entrypoint: StringList = Field(alias="Entrypoint")
    environment: StringList = Field(alias="Environment")
    results: StringList = Field(alias="Results")
    no_dependencies: bool = Field(False, alias="NoDependencies")


class ScheduleTimes(Message):
    """The times of a schedule. An empty member leaves the choice to the ensemble, or as it is."""

    when: str = Field("", alias="When", max_length=200, description=WHEN_HELP)
    time_zone: str = Field("", alias="TimeZone", max_length=64, description="Such as Europe/Berlin.")
    if_running: IfRunning | None = Field(
        None, alias="IfRunning", description="If the last run has not ended."
    )
    if_missed: IfMissed | None = Field(None, alias="IfMissed", description="If the site was down.")


class ScheduleSetRequest(ScheduleTimes):
    """An ensemble, and when to deploy it. A one-off of a deployment needs no ensemble."""

    ensemble: str | dict[str, Any] | None = Field(
        None, alias="Ensemble", description="YAML or JSON text, or an object. It may have `schedule`."
    )
    one_off: OneOff | None = Field(None, alias="OneOff")
    name: str = Field("", alias="Name", max_length=NAME_MAX, description="Default: as for a deployment.")
    replace: bool = Field(False, alias="Replace", description="Change your schedule of this name, if any.")
    team: str | None = Field(
        None,
        alias="Team",
        max_length=130,
        description="ORGANISATION/TEAM, or empty for none. Default: as it is.",
    )
    machines: Machines | None = Field(
        None, alias="Machines", description=f"{MACHINES_HELP} Default: as it is."
    )
    deadline_s: float | None = Field(None, alias="DeadlineSeconds", gt=0, description="For each run.")
    queue_s: float | None = Field(None, alias="QueueSeconds", gt=0, description="For each run.")
    max_runtime_s: float | None = Field(
        None, alias="MaxRuntimeSeconds", gt=0, le=RUNTIME_MAX_S, description="For each run."
    )
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    reset: list[Setting] = Field(default_factory=list, alias="Reset", description=RESET_HELP)
    upload: str | None = Field(None, alias="Upload", max_length=64, description=UPLOAD_HELP)
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)
    dry_run: bool = Field(False, alias="DryRun", description="Check it and answer, but store nothing.")


class ScheduleRequest(Message):
    """A schedule, by id, name or OWNER/NAME."""

    id: str = Field(alias="ID", max_length=400)


class ScheduleChangeRequest(ScheduleRequest, ScheduleTimes):
    """A schedule, and its new times."""


class ScheduleListRequest(Message):
    """A page of the list."""

    limit: int = Field(100, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0, le=2**31 - 1)


class RunEntry(Message):
    """The result of one due time."""

    due_at: datetime = Field(alias="DueAt")
    state: str = Field(
        alias="State",
        description="waiting, skipped, missed, refused; else the state of its deployment, or started without one.",
    )
    reason: str = Field("", alias="Reason")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    asked_by: str = Field("", alias="AskedBy", description="The person who ran it by hand; empty: the clock.")
    deployment: str = Field("", alias="EnsembleID", description="Its deployment, while that is kept.")
    took_s: float | None = Field(None, alias="Seconds", description="How long it ran, once it has ended.")

    @property
    def reason_statement(self) -> Statement | None:
        """The reason, or None if the state needs no explanation."""
        return load_reason(self.reason_code, self.reason_fields, self.reason)


class ScheduleEntry(Message):
    """A schedule, with its next times and its newest runs."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    owner: str = Field(alias="Owner")
    team: str = Field("", alias="Team")
    service: str = Field("", alias="Service", description="For hours, the id of their deployment.")
    when: str = Field(alias="When", description=f"{WHEN_HELP} For a service, its hours.")
    time_zone: str = Field(alias="TimeZone")
    words: str = Field(alias="Words", description="The times, for people.")
    if_running: IfRunning = Field(alias="IfRunning")
    if_missed: IfMissed = Field(alias="IfMissed")
    paused: bool = Field(alias="Paused")
    next_times: list[datetime] = Field(alias="Next", description="None while it is paused.")
    runs: list[RunEntry] = Field(alias="Runs", description="The newest first.")


class ScheduleSetResponse(Message):
    """The schedule, and how it differs from the one that it replaces."""

    schedule: ScheduleEntry = Field(alias="Schedule")
    created: bool = Field(alias="Created")
    difference: Difference | None = Field(None, alias="Difference", description="Left out for a new one.")
    warnings: list[str] = Field(default_factory=list, alias="Warnings")


class ScheduleListResponse(Message):
    """The schedules by name; `Total` counts all."""

    schedules: list[ScheduleEntry] = Field(alias="Schedules")
    total: int = Field(alias="Total")


class ScheduleDeleteResponse(Message):
    """The deleted schedule."""

    name: str = Field(alias="Name")
    running: list[str] = Field(alias="Running", description="Runs that go on as ordinary deployments.")
