"""Requests and responses of the container behaviors."""

from collections.abc import Mapping
from typing import Any, Literal, Self

from pydantic import Field, ValidationInfo, field_validator, model_validator

from deployments.ensemble.text.shorthand import RAM_WITH_GPU
from deployments.formats.answers import GivenPort
from deployments.messages import AGREED_HELP
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped

Number = int | float | str


class ContainerResources(Message):
    """The resources that the container may use: cores and sizes, or the form that answers have.

    In that form, `{"cpu": {"cores": 1}, "ram": {"size": ..}, "disk": {"size": ..}}`, a size without a unit is in bytes.
    """

    @field_validator("cpu", "ram", "disk", mode="before")
    @classmethod
    def _unwrap_amount(cls, value: Any, info: ValidationInfo) -> Any:
        """Return the amount in an object of an answer; its other members describe the machine."""
        field = "cores" if info.field_name == "cpu" else "size"
        if not isinstance(value, Mapping) or field not in value:
            return value
        amount = value[field]
        is_size = field == "size" and isinstance(amount, int | float) and not isinstance(amount, bool)
        return f"{amount}B" if is_size else amount

    cpu: Number = Field(0.5, alias="CPU", description='Number of cores, or {"cores": 0.5}.')
    ram: Number = Field(
        "256MiB",
        alias="RAM",
        description=f'Memory in GiB, or a text with a unit: "512MiB". With GPUs the default is {RAM_WITH_GPU}.',
    )
    disk: Number = Field(
        "1GiB", alias="Disk", description='Disk space in GiB, or a text with a unit: "10GB".'
    )
    gpus: list[dict[str, Any]] = Field(
        default_factory=list,
        alias="GPUs",
        description="One entry for each GPU, as in an ensemble: vendor, model, vram.",
    )

    @model_validator(mode="after")
    def _default_ram_for_gpus(self) -> Self:
        if self.gpus and "ram" not in self.model_fields_set:
            self.ram = RAM_WITH_GPU
        return self


class ContainerPort(Message):
    """A port of the machine that leads to a port of the container."""

    public: int = Field(
        0, alias="Public", ge=0, le=65_535, description="Port of the machine; 0: any free port."
    )
    private: int = Field(alias="Private", ge=1, le=65_535, description="Port of the container.")
    protocol: Literal["tcp", "udp"] = Field("tcp", alias="Protocol")


class ContainerStartRequest(Message):
    """A container image, or a command with ExecutionType `process`, and the resources that it may use."""

    image: str = Field("", alias="Image", max_length=512)
    cmd: list[str] = Field(default_factory=list, alias="Cmd")
    entrypoint: list[str] = Field(default_factory=list, alias="Entrypoint")
    env: dict[str, str] = Field(default_factory=dict, alias="Env")
    name: str = Field(
        "",
        alias="Name",
        max_length=60,
        description="Name of the container, a valid host name; default: the name of the image.",
    )
    type: Literal["service", "task"] = Field(
        "service", alias="Type", description="If a service exits, it has failed; if a task exits, it is done."
    )
    execution_type: Literal["docker", "process"] = Field("docker", alias="ExecutionType")
    resources: ContainerResources = Field(default=ContainerResources(), alias="Resources")
    ports: list[ContainerPort] = Field(default_factory=list, alias="Ports", max_length=100)
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="The start fails after this many seconds without progress; default: 600.",
    )
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)


class ContainerStartResponse(Message):
    """The ids of the new deployment and its allocation. They are placed and started in the background."""

    ok: bool = Field(alias="OK")
    ensemble_id: str = Field(alias="EnsembleID")
    allocation_id: str = Field(alias="AllocationID")
    name: str = Field(alias="Name")
    error: str = Field("", alias="Error")


class ContainerStopRequest(Message):
    """A container, named by its execution id, its name on the engine, or the id or name of its allocation."""

    execution_id: str = Field(alias="ExecutionID", min_length=1, max_length=255)
    execution_type: str = Field("", alias="ExecutionType", description="docker or process; empty: both.")


class ContainerStopResponse(Message):
    """`OK` means that the request to stop is accepted."""

    ok: bool = Field(alias="OK")
    ensemble_id: str = Field(alias="EnsembleID")
    allocation_id: str = Field(alias="AllocationID")
    error: str = Field("", alias="Error")


class ContainerListRequest(Message):
    """The containers to list: those of one executor or of all, with or without external ones."""

    execution_type: str = Field("", alias="ExecutionType", description="docker or process; empty: both.")
    own: bool = Field(False, alias="Own", description="List only containers that this node started.")
    limit: int = Field(1000, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0)


class ContainerItem(Message):
    """One container. `ReadOnly` marks an external container, which this node did not start and cannot stop."""

    execution_id: str = Field(alias="ExecutionID")
    container_name: str = Field(alias="ContainerName", description="Name of the container on the engine.")
    name: str = Field(alias="Name")
    running: bool = Field(alias="Running")
    state: str = Field(alias="State")
    execution_type: str = Field(alias="ExecutionType")
    image: str = Field("", alias="Image")
    ensemble_id: str = Field("", alias="EnsembleID")
    deployment: str = Field("", alias="Deployment", description="Name of the deployment.")
    allocation_id: str = Field("", alias="AllocationID")
    owner: str = Field("", alias="Owner", description="DID of the owner.")
    ports: list[Shaped[GivenPort]] = Field(default_factory=list, alias="Ports")
    since: str | None = Field(None, alias="Since")
    cpu_limit: float | None = Field(None, alias="CPULimit", description="Number of cores.")
    ram_limit_bytes: int | None = Field(None, alias="RAMLimitBytes")
    ram_used_bytes: int | None = Field(None, alias="RAMUsedBytes")
    read_only: bool = Field(False, alias="ReadOnly")


class ContainerListResponse(Message):
    """The node's containers that the caller may see; then, for administrators, the external ones on the machine."""

    ok: bool = Field(alias="OK")
    containers: list[ContainerItem] = Field(alias="Containers")
    total: int = Field(
        alias="Total", description="Number of the node's own containers, without external ones."
    )
    error: str = Field("", alias="Error")
