"""Requests and responses of the behaviors for virtual machines."""

from typing import Annotated, Any, Literal

from pydantic import Field, StringConstraints, ValidationInfo, field_validator

from deployments.containers.messages import ContainerItem
from deployments.ensemble.workload.files import CHECKSUMS
from deployments.ensemble.workload.virtual_machine import FULL_NAME, NAME
from deployments.messages import AGREED_HELP
from deployments.uploads.messages import Digest
from node.actors.rules.message import Message

Name = Annotated[str, StringConstraints(pattern=f"^{NAME.pattern}$")]
CHOSEN_HERE = "A field of the original without effect: the site chooses this itself."
NO_FOLDERS = "Must be empty; only an ensemble can give a virtual machine a volume."


class VmEngine(Message):
    """The kind of the virtual machine, and the fields of its execution as in an ensemble."""

    type: Literal["vm", "firecracker"] = Field("vm", alias="type")
    params: dict[str, Any] = Field(
        alias="params",
        description="As in an ensemble's execution: image, kernel_image, initrd, kernel_args, ssh_keys, user_data, "
        "expose. With firecracker, the disk is called root_file_system.",
    )


class VmPort(Message):
    """A port of the machine that leads to a port of the virtual machine."""

    ip: str = Field("", alias="IP", description="The only address on which it listens; default: all.")
    host_port: int = Field(0, alias="HostPort", ge=0, le=65_535, description="0: any free port.")
    executor_port: int = Field(alias="ExecutorPort", ge=1, le=65_535)


class VmExecution(Message):
    """The guest to start. The file of a disk is an uploaded one, named by its digest, or one in a mounted folder."""

    job_id: str = Field(
        "", alias="JobID", max_length=60, description="Its name, a valid host name; default: vm."
    )
    engine: VmEngine = Field(alias="EngineSpec")
    resources: dict[str, Any] = Field(
        default_factory=lambda: {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "10GiB"}},
        alias="Resources",
        description='As in an ensemble: {"cpu": {"cores": 1}, "ram": {"size": ..}, "disk": {"size": ..}}. '
        "A size without a unit is in bytes.",
    )
    ports: list[VmPort] = Field(default_factory=list, alias="PortsToBind", max_length=100)
    execution_id: str = Field("", alias="ExecutionID", description=CHOSEN_HERE)
    results_dir: str = Field("", alias="ResultsDir", description=CHOSEN_HERE)
    gateway_ip: str = Field("", alias="GatewayIP", description=CHOSEN_HERE)
    persist_logs_duration: int = Field(0, alias="PersistLogsDuration", description=CHOSEN_HERE)
    inputs: list[Any] = Field(default_factory=list, alias="Inputs", description=NO_FOLDERS)
    outputs: list[Any] = Field(default_factory=list, alias="Outputs", description=NO_FOLDERS)
    keys: list[Any] = Field(
        default_factory=list, alias="Keys", description="Must be empty; use ssh_keys in EngineSpec.params."
    )
    provision_scripts: dict[str, Any] = Field(
        default_factory=dict,
        alias="ProvisionScripts",
        description="Must be empty; use user_data in EngineSpec.params.",
    )

    @field_validator("inputs", "outputs", "keys", "provision_scripts")
    @classmethod
    def _require_empty(cls, value: Any, info: ValidationInfo) -> Any:
        """Refuse what the guest would silently lack."""
        if value:
            raise ValueError(cls.model_fields[str(info.field_name)].description)
        return value


class VmStartRequest(Message):
    """A virtual machine to start."""

    execution: VmExecution = Field(alias="Execution")
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)


class VmStartResponse(Message):
    """The ids of the new deployment and its allocation. They are placed and started in the background."""

    error: str = Field("", alias="Error")
    ensemble_id: str = Field(alias="EnsembleID")
    allocation_id: str = Field(alias="AllocationID")


class VmStopRequest(Message):
    """A virtual machine, named by its execution id, or by the id or name of its allocation."""

    execution_id: str = Field(alias="ExecutionID", min_length=1, max_length=255)
    execution_type: Literal["", "vm", "firecracker"] = Field("", alias="ExecutionType")


class VmStopResponse(Message):
    """An empty `Error` means that the request to stop is accepted."""

    error: str = Field("", alias="Error")


class VmListRequest(Message):
    """All virtual machines on the node."""


class VmListResponse(Message):
    """The virtual machines on the node that the caller may see."""

    error: str = Field("", alias="Error")
    vms: list[ContainerItem] = Field(alias="VMS")
    execution_type: str = Field("vm", alias="ExecutionType")


class VmImageAddRequest(Message):
    """A disk image and its name: an uploaded file, or one from the web with its checksum."""

    name: Name = Field(alias="Name")
    url: str = Field("", alias="URL", pattern=r"^(https?://[^\s/@]+(/\S*)?)?$", max_length=2_000)
    checksum: str = Field(
        "", alias="Checksum", pattern=f"^({CHECKSUMS})?$", description="The checksum of the file at `URL`."
    )
    bundle: Digest | Literal[""] = Field("", alias="Bundle", description="The digest of an uploaded file.")


class VmImageItem(Message):
    """A disk image. Each node downloads one from the web when it needs it; `State` is about the host node."""

    name: str = Field(alias="Name")
    owner: str = Field(alias="Owner", description="DID of the person who has added it.")
    owner_name: str = Field(alias="OwnerName")
    url: str = Field(alias="URL")
    checksum: str = Field(alias="Checksum")
    bundle: str = Field(alias="Bundle")
    size_bytes: int = Field(alias="SizeBytes")
    state: str = Field(alias="State", description="`fetching`, `here` or `failed`.")
    progress: str = Field(alias="Progress", description="The progress of the download, or why it failed.")
    created_at: str = Field(alias="CreatedAt")


class VmImageListRequest(Message):
    """All images that the site keeps under a name."""


class VmImageListResponse(Message):
    """The images by name."""

    images: list[VmImageItem] = Field(alias="Images")


class VmImageDeleteRequest(Message):
    """The image to delete."""

    name: str = Field(alias="Name", pattern=f"^{FULL_NAME.pattern}$", description="Its name, or OWNER/NAME.")


class VmImageDeleteResponse(Message):
    """The deleted image. Virtual machines that use it keep their disks."""

    name: str = Field(alias="Name")
