"""Requests and responses of the behaviors of arrays."""

from datetime import datetime
from typing import Annotated, Any

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from deployments.chains.rules import AFTER_MAX
from deployments.messages import (
    AFTER_HELP,
    AGREED_HELP,
    MACHINES_HELP,
    ON_HELP,
    REASON_CODE_HELP,
    REASON_FIELDS_HELP,
    UPLOAD_HELP,
    After,
)
from deployments.quotas.rules import RUNTIME_MAX_S
from deployments.rules.consent import Machines
from deployments.rules.states import ArrayState, TaskState
from node.actors.rules.message import Message
from node.machines.rules.quantities import BARE_BYTES_FROM

RETRIES_MAX = 100
PAGE_MAX = 1_000


class NewArrayRequest(Message):
    """An ensemble of tasks, and the indices or lines for which it runs."""

    ensemble: str | dict[str, Any] = Field(
        alias="Ensemble", description="The ensemble or compose file: YAML or JSON text, or an object."
    )
    indices: str = Field(
        "",
        alias="Indices",
        max_length=100_000,
        description="Such as `0-999%20`, `1,5,7` or `0-99:10`; `%20` lets 20 run at once. With Lines: their numbers.",
    )
    lines: list[str] | None = Field(
        None, alias="Lines", description="A task for each line that is not blank."
    )
    grid: list[str] = Field(
        default_factory=list,
        alias="Grid",
        description="Such as `RATE=0.1,0.01`: a task for each combination, which has its values as variables, "
        "and in place of `{RATE}` in its command.",
    )
    continues: str = Field(
        "",
        alias="Continues",
        max_length=300,
        description="Your array with the same tasks, in place of a new one. Those that have failed or were cancelled "
        "run this ensemble, with their results. It keeps its name, and the work that it has waited for.",
    )
    after: list[After] = Field(
        default_factory=list, alias="After", max_length=AFTER_MAX, description=AFTER_HELP
    )
    name: str = Field("", alias="Name", max_length=60, description="Default: metadata.name of the ensemble.")
    retries: int = Field(0, alias="Retries", ge=0, le=RETRIES_MAX, description="For each failed task.")
    retry_pause_s: float | None = Field(
        None,
        alias="RetryPauseSeconds",
        ge=0,
        le=NUMBERS.queue_wait_s,
        description="The pause before the first retry; default: 10. It doubles each time.",
    )
    deadline_s: float | None = Field(
        None, alias="DeadlineSeconds", gt=0, description="For each task, without its time in the queue."
    )
    max_runtime_s: float | None = Field(
        None,
        alias="MaxRuntimeSeconds",
        gt=0,
        le=RUNTIME_MAX_S,
        description="After this time a try has failed.",
    )
    team: str = Field("", alias="Team", max_length=130, description="ORGANISATION/TEAM that sees it, too.")
    machines: Machines | None = Field(None, alias="Machines", description=f"{MACHINES_HELP} Default: any.")
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    upload: str | None = Field(None, alias="Upload", max_length=64, description=UPLOAD_HELP)
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)


class ArrayView(Message):
    """An array with the numbers of its tasks."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    owner: str = Field(alias="Owner")
    state: ArrayState = Field(alias="State")
    reason: str = Field(alias="Reason", description="Why no further task starts now, or why it was given up.")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    total: int = Field(alias="Total")
    waiting: int = Field(alias="Waiting")
    running: int = Field(alias="Running")
    done: int = Field(alias="Done")
    failed: int = Field(alias="Failed")
    cancelled: int = Field(alias="Cancelled")
    at_once: int = Field(alias="AtOnce", description="0: any number.")
    retries: int = Field(alias="Retries")
    created_at: datetime = Field(alias="CreatedAt")
    ended_at: datetime | None = Field(None, alias="EndedAt")


class TaskView(Message):
    """One index of an array."""

    index: int = Field(alias="Index")
    line: str = Field(alias="Line")
    values: dict[str, str] = Field(alias="Values", description="Its combination, if the array has a grid.")
    state: TaskState = Field(alias="State")
    tries: int = Field(alias="Tries")
    exit_code: int | None = Field(None, alias="ExitCode")
    reason: str = Field(alias="Reason", description="Why its last try did not complete.")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    deployment: str = Field(alias="Deployment", description="The id of its last try; empty before the first.")
    allocations: list[str] = Field(
        alias="Allocations", description="The ids under which the log and the results of that try are served."
    )
    machine: str = Field(alias="Machine")


class ArrayRequest(Message):
    """An array."""

    id: str = Field(alias="ID", max_length=300, description="Its id or name.")


class DeleteArrayRequest(ArrayRequest):
    """An array that has ended."""

    found_by: str = Field(
        "",
        alias="FoundBy",
        max_length=300,
        description="The name by which the id was found. A bare name deletes only the caller's own.",
    )


class RetryRequest(ArrayRequest):
    """An array whose failed and cancelled tasks are to run again, perhaps with another size for each allocation."""

    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)
    cores: float | None = Field(None, alias="Cores", gt=0, allow_inf_nan=False)
    ram_bytes: int | None = Field(None, alias="RAMBytes", ge=BARE_BYTES_FROM)
    disk_bytes: int | None = Field(None, alias="DiskBytes", ge=BARE_BYTES_FROM)
    gpus: Annotated[int, Field(ge=0, le=64)] | str | None = Field(
        None,
        alias="GPUs",
        union_mode="left_to_right",
        description="Another number of the same GPUs, or other ones, such as A100:2.",
    )
    max_runtime_s: float | None = Field(None, alias="MaxRuntimeSeconds", gt=0, le=RUNTIME_MAX_S)


class ArrayResponse(Message):
    """The array after the change."""

    array: ArrayView = Field(alias="Array")


class RetryResponse(ArrayResponse):
    """The array, and how many of its tasks wait again."""

    again: int = Field(alias="Again")


class ArrayInfoRequest(ArrayRequest):
    """An array, and which of its tasks to list."""

    states: list[TaskState] = Field(default_factory=list, alias="States", description="Default: all.")
    first: int = Field(0, alias="First", ge=0, lt=2**31, description="The lowest index.")
    limit: int = Field(100, alias="Limit", ge=0, le=PAGE_MAX)
    watching: bool = Field(
        False, alias="Watching", description="The caller waits for its end, and needs no notice."
    )


class ArrayInfoResponse(ArrayResponse):
    """The array, and tasks in the order of their indices."""

    results: dict[str, list[str]] = Field(
        alias="Results",
        description="The results to download, by allocation. With `/.` at its end, a path means a folder's content.",
    )
    tasks: list[TaskView] = Field(alias="Tasks")


class ArrayListRequest(Message):
    """A page of the arrays, the newest first."""

    running: bool = Field(False, alias="Running", description="Only those that have not ended.")
    limit: int = Field(100, alias="Limit", ge=1, le=PAGE_MAX)
    offset: int = Field(0, alias="Offset", ge=0, lt=2**31)


class ArrayListResponse(Message):
    """The arrays of the page, and the number of all."""

    arrays: list[ArrayView] = Field(alias="Arrays")
    total: int = Field(alias="Total")
