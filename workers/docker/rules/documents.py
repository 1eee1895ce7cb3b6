"""The JSON documents of the Engine API, with the members that this product reads or writes.

Every member may be missing, and many are null in place of empty: engines and their versions differ in that.
"""

from collections.abc import Collection, Mapping
from typing import TypedDict, cast


class VolumeDriver(TypedDict, total=False):
    """The driver of a volume that a mount makes."""

    Name: str
    Options: dict[str, str]


class VolumeOptions(TypedDict, total=False):
    """The options of a mounted volume."""

    NoCopy: bool
    Labels: dict[str, str]
    DriverConfig: VolumeDriver


class NewMount(TypedDict, total=False):
    """A mount that is asked for."""

    Type: str
    Source: str
    Target: str
    ReadOnly: bool
    VolumeOptions: VolumeOptions


class MountPoint(TypedDict, total=False):
    """A mount that a container has."""

    Type: str
    Name: str
    Source: str
    Destination: str
    RW: bool


class LogConfig(TypedDict, total=False):
    """The log driver of a container."""

    Type: str
    Config: dict[str, str]


class HostConfig(TypedDict, total=False):
    """The part of a container that depends on its machine."""

    NanoCpus: int
    CpuShares: int
    CpuPeriod: int
    CpuQuota: int
    Memory: int
    MemorySwap: int
    MemoryReservation: int
    OomScoreAdj: int
    PidsLimit: int
    Ulimits: list[dict[str, str | int]]
    LogConfig: LogConfig
    Init: bool
    AutoRemove: bool
    Runtime: str
    Mounts: list[NewMount]
    Binds: list[str]
    Tmpfs: dict[str, str]
    ReadonlyRootfs: bool
    NetworkMode: str
    PortBindings: dict[str, list[dict[str, str]]]
    ExtraHosts: list[str]
    Dns: list[str]
    DnsSearch: list[str]
    Privileged: bool
    CapAdd: list[str]
    CapDrop: list[str]
    SecurityOpt: list[str]
    GroupAdd: list[str]
    Sysctls: dict[str, str]
    Devices: list[dict[str, str]]
    DeviceRequests: list[dict[str, object]]
    DeviceCgroupRules: list[str]
    PidMode: str
    IpcMode: str
    ShmSize: int
    UsernsMode: str
    UTSMode: str
    CgroupnsMode: str


class Config(TypedDict, total=False):
    """The program of an image or a container."""

    Image: str
    Entrypoint: list[str]
    Cmd: list[str]
    Shell: list[str]
    OnBuild: list[str]
    Env: list[str]
    User: str
    WorkingDir: str
    StopSignal: str
    StopTimeout: int
    Tty: bool
    OpenStdin: bool
    StdinOnce: bool
    Hostname: str
    MacAddress: str
    Labels: dict[str, str]
    ExposedPorts: dict[str, dict[str, str]]
    Volumes: dict[str, dict[str, str]]
    Healthcheck: ImageCheck


class ImageCheck(TypedDict, total=False):
    """The health check of an image. Times are nanoseconds."""

    Test: list[str]
    Interval: int
    Timeout: int
    StartPeriod: int
    StartInterval: int
    Retries: int


class EndpointSettings(TypedDict, total=False):
    """The place of a container in one network."""

    EndpointID: str
    IPAddress: str
    IPPrefixLen: int
    IPAMConfig: dict[str, str]
    Gateway: str
    MacAddress: str
    Aliases: list[str]
    Links: list[str]


class NewContainer(Config, total=False):
    """The body of `POST /containers/create`."""

    HostConfig: HostConfig
    NetworkingConfig: dict[str, dict[str, EndpointSettings]]


class NetworkSettings(TypedDict, total=False):
    """The networks of a container, by their names."""

    Networks: dict[str, EndpointSettings]


class ContainerState(TypedDict, total=False):
    """Whether a container runs, or how it has ended."""

    Status: str
    Running: bool
    Dead: bool
    OOMKilled: bool
    Pid: int
    ExitCode: int
    Error: str
    StartedAt: str
    FinishedAt: str


class AnyContainer(TypedDict, total=False):
    """The members that a list and an inspection have in common."""

    Id: str
    Image: str
    HostConfig: HostConfig
    NetworkSettings: NetworkSettings
    Mounts: list[MountPoint]


class Container(AnyContainer, total=False):
    """An inspected container."""

    Name: str
    Config: Config
    State: ContainerState
    SizeRw: int
    GraphDriver: dict[str, dict[str, str]]
    ImageManifestDescriptor: dict[str, dict[str, str]]


class ListedContainer(AnyContainer, total=False):
    """A container in the list of the engine."""

    Names: list[str]
    ImageID: str
    Ports: list[dict[str, int]]
    State: str
    Created: int
    Labels: dict[str, str]


class Image(TypedDict, total=False):
    """An inspected or a listed image. Only a listed one has `Labels` and `ParentId`."""

    Id: str
    ParentId: str
    RepoTags: list[str]
    RepoDigests: list[str]
    Os: str
    Architecture: str
    Variant: str
    Size: int
    Created: int
    Config: Config
    Labels: dict[str, str]
    RootFS: dict[str, list[str]]


class Network(TypedDict, total=False):
    """An inspected or a listed network."""

    Id: str
    Name: str
    Created: str
    Labels: dict[str, str]
    Options: dict[str, str]
    Internal: bool
    IPAM: dict[str, list[dict[str, str]]]
    Containers: dict[str, dict[str, str]]


class Actor(TypedDict, total=False):
    """The subject of an event."""

    ID: str
    Attributes: dict[str, str]


class ErrorDetail(TypedDict, total=False):
    """A failure in the middle of an answer."""

    code: int
    message: str


class EngineEvent(TypedDict, total=False):
    """One line of the answer to a pull or a commit, or of the events."""

    id: str
    Id: str
    status: str | int  # with an `error`, that of HTTP
    error: str
    errorDetail: ErrorDetail
    aux: dict[str, str]
    Descriptor: dict[str, str]
    StatusCode: int
    progressDetail: dict[str, int]
    timeNano: int
    Actor: Actor


class PathFacts(TypedDict, total=False):
    """A file inside a container. `mode` has the bits of Go."""

    name: str
    size: int
    mode: int
    linkTarget: str


def omit_fields[Document: Mapping[str, object]](document: Document, fields: Collection[str]) -> Document:
    """Return a document without some members."""
    return cast("Document", {name: value for name, value in document.items() if name not in fields})


def merge_fields[Document: Mapping[str, object]](
    document: Document, fields: Mapping[str, object]
) -> Document:
    """Return a document with members whose names only the running program knows."""
    return cast("Document", {**document, **fields})
