"""The typed, immutable form of an ensemble: sizes in bytes, cores in hundredths, clock speeds in hertz."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from typing import Any, Final

from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK

LIMIT: Final = "limit"
OFFER: Final = "offer"
EXECUTORS = ("docker", "process", "vm", "firecracker", "containerd", "null")
# Whether the dependents of an allocation wait for its start or for its end.
STARTED, COMPLETED = "started", "completed"
READY_WHEN = (STARTED, COMPLETED)
# An allocation may wait for these conditions of another. Here `started` does not include a passed health check.
HEALTHY = "healthy"
CONDITIONS = (STARTED, HEALTHY, COMPLETED)
ALLOCATION_RECOVERIES = ("stay_down", "one_for_one", "one_for_all", "rest_for_one")
NODE_RECOVERIES = ("stay_down", "restart", "redeploy")
ESCALATIONS = ("redeploy", "teardown")
STRATEGIES = ("OneForOne", "AllForOne", "RestForOne")
# Docker's policies that do not restart a container after exit code 0.
MAY_COMPLETE = ("no", "on-failure")
# The check that the image brings, with other timings; and no check, even if the image has one.
IMAGE, NONE = "image", "none"
CHECKS = ("command", "http", "tcp", IMAGE, NONE)
EXPECTATIONS = ("equals", "contains", "starts_with")
# Whether the node ends an allocation that turns unhealthy, or keeps it.
END, KEEP = "end", "keep"
ON_UNHEALTHY = (END, KEEP)
RETRIES_MAX = 1_000
PROTOCOLS = ("tcp", "udp")
# Before the name of the allocation whose network a container shares.
EGRESS, NO_EGRESS = "egress", "none"
# The key in `metadata` with the names of the volumes that are not deleted with the deployment.
EXTERNAL_VOLUMES = "external_volumes"
# Whether a new instance starts beside the one that it replaces, or after its end.
START_FIRST, STOP_FIRST = "start-first", "stop-first"
ORDERS = (START_FIRST, STOP_FIRST)
# The answers to a new instance that does not get ready.
REDEPLOY = "redeploy"
ROLLBACK, PAUSE, CONTINUE = "rollback", "pause", "continue"
FAILURE_ACTIONS = (ROLLBACK, PAUSE, CONTINUE)


class AllocationType(StrEnum):
    """Whether an allocation runs on, or once."""

    SERVICE = "service"
    TASK = "task"


ALLOCATION_TYPES = tuple(one.value for one in AllocationType)


@dataclass(frozen=True, slots=True)
class GpuSpec:
    """A GPU that an allocation needs. An empty field matches any."""

    vendor: str = ""
    model: str = ""
    vram_bytes: int = 0
    index: int | None = None
    pci_address: str = ""
    uuid: str = ""


@dataclass(frozen=True, slots=True)
class ResourceSpec:
    """The resources that an allocation needs. `details` holds the optional members of cpu, ram and disk."""

    cpu_centicores: int = 0
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: tuple[GpuSpec, ...] = ()
    details: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class HealthcheckSpec:
    """A health check. 0 as `interval_ns`, `timeout_ns` or `retries` means the site's default.

    An empty `response_type` and `string` leave the comparison to the kind of check: http compares the whole body, the
    others search for the value. An empty `status` means any 2xx.
    """

    type: str
    exec: tuple[str, ...] = ()
    endpoint: str = ""
    port: int = 0
    status: str = ""
    response_type: str = ""
    response_value: str = ""
    interval_ns: int = 0
    timeout_ns: int = 0
    retries: int = 0
    start_period_ns: int = 0
    start_interval_ns: int = 0
    on_unhealthy: str = END


@dataclass(frozen=True, slots=True)
class RestartSpec:
    """The limit of restarts: at most `max` within a time, with a pause before each that doubles up to the longest."""

    max: int
    within_ns: int
    backoff_ns: int
    backoff_max_ns: int

    @property
    def within_s(self) -> float:
        """The time within which at most `max` restarts are allowed."""
        return self.within_ns / 1e9

    @property
    def backoff_s(self) -> float:
        """The first pause."""
        return self.backoff_ns / 1e9

    @property
    def backoff_max_s(self) -> float:
        """The longest pause."""
        return self.backoff_max_ns / 1e9


@dataclass(frozen=True, slots=True)
class BackupSpec:
    """The command and the pause of an allocation for the backups of its volumes. `leave_out` has mount points."""

    command: tuple[str, ...] = ()
    timeout_ns: int = 0
    pause: bool = False
    leave_out: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class UpdateSpec:
    """How the instances of a service are replaced. The members are those of Compose's `update_config`.

    An empty `order` means start-first where that is safe. 0 as `parallelism` means all copies at once.
    """

    order: str = ""
    parallelism: int = 1
    delay_ns: int = 0
    monitor_ns: int = 0
    failure_action: str = ROLLBACK
    max_failure_ratio: float = 0.0

    @property
    def delay_s(self) -> float:
        """The pause after a copy is up, before the next one is replaced."""
        return self.delay_ns / 1e9

    @property
    def monitor_s(self) -> float:
        """The time for which a new instance has to stay up before the update counts as done."""
        return self.monitor_ns / 1e9


@dataclass(frozen=True, slots=True)
class VolumeSpec:
    """A folder or remote volume mounted at `mount_destination`. `formerly` lists earlier names of the volume.

    With `create` the node makes a folder of the host that does not exist. `unnamed` is in no ensemble: a node adds
    such volumes to an allocation when it starts it. `stands_for` names the relative folder of a compose file. Such a
    volume never gets the image's files, and the node makes its `subpath`.
    """

    type: str
    mount_destination: str
    name: str = ""
    src: str = ""
    read_only: bool = False
    servers: tuple[str, ...] = ()
    client_private_key: str = ""
    client_pem: str = ""
    client_ca: str = ""
    formerly: tuple[str, ...] = ()
    create: bool = False
    unnamed: bool = False
    subpath: str = ""
    nocopy: bool = False
    stands_for: str = ""
    shared: bool = False  # the copies of its service may write to it together

    @property
    def folder(self) -> str:
        """The name under which a node lists the volume."""
        return (self.src or self.name).rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class KeySpec:
    """A key put into the allocation: the text `file`, or the value of a secret."""

    type: str
    file: str = ""
    dest: str = ""
    secret: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocationSpec:
    """One workload.

    Without a `restart` the site's limit of restarts holds. `retry` says how often a failed task runs again,
    `ready_when` whether dependents wait for its start (and health) or for its end. `results` are the paths of files and
    folders that the site keeps when an attempt ends. `copy_of` names the service of which it is one of several copies.
    `wait_for` has a condition for some of `depends_on`, which then counts in the place of their `ready_when`.
    Only `Parsed.written` has `replicas` and `spread`: the parser makes copies of them.
    With `group`, the copies know their ranks, and start together.
    The site draws a new `revision` whenever a version changes what it runs, be that only a secret's value.
    """

    name: str
    type: str = ""
    executor: str = ""
    resources: ResourceSpec = ResourceSpec()
    workload: Workload = field(default_factory=Workload)
    dns_name: str = ""
    volumes: tuple[VolumeSpec, ...] = ()
    healthcheck: HealthcheckSpec | None = None
    failure_recovery: str = "stay_down"
    depends_on: tuple[str, ...] = ()
    wait_for: Mapping[str, str] = field(default_factory=dict)
    ready_when: str = STARTED
    provision: tuple[str, ...] = ()
    keys: tuple[KeySpec, ...] = ()
    restart: RestartSpec | None = None
    retry: int = 0
    max_runtime_ns: int = 0
    results: tuple[str, ...] = ()
    copy_of: str = ""
    replicas: int = 1
    spread: bool = False
    group: bool = False
    update: UpdateSpec | None = None
    rollback: UpdateSpec | None = None
    backup: BackupSpec | None = None
    revision: str = ""

    def with_dependencies(self, names: Mapping[str, Sequence[str]]) -> AllocationSpec:
        """Return it with other dependencies in the place of those in `names`, under the same conditions."""
        pairs = [(old, new) for old in self.depends_on for new in names.get(old, (old,))]
        conditions = {new: self.wait_for[old] for old, new in pairs if old in self.wait_for}
        return replace(self, depends_on=tuple(new for _, new in pairs), wait_for=conditions)

    @property
    def service(self) -> str:
        """The name that it has in common with its other copies."""
        return self.copy_of or self.name

    @property
    def balanced(self) -> bool:
        """Whether a load balancer holds its names and public ports, so that they can change hands without a gap."""
        asked = bool(self.copy_of) or (self.update is not None and self.update.order == START_FIRST)
        own_address = self.in_ensemble_network and self.workload.network_mode != HOST
        return asked and own_address and self.executor == "docker" and self.type == AllocationType.SERVICE

    @property
    def max_runtime_s(self) -> float:
        """The longest time that the allocation may run, 0 for any."""
        return self.max_runtime_ns / 1e9

    @property
    def network_of(self) -> str:
        """The allocation whose network it shares, empty for its own."""
        mode = self.workload.network_mode
        return mode.removeprefix(SHARED_NETWORK) if mode.startswith(SHARED_NETWORK) else ""

    @property
    def in_ensemble_network(self) -> bool:
        """Whether a container has an address of its own in the ensemble's network."""
        return not self.network_of and self.workload.network_mode != NO_NETWORK

    @property
    def may_complete(self) -> bool:
        """Whether exit code 0 means success: for a task, and for a service whose restart policy allows that."""
        return self.type == AllocationType.TASK or self.workload.restart_policy in MAY_COMPLETE


@dataclass(frozen=True, slots=True)
class PortSpec:
    """A public port of the machine that leads to a port of an allocation. `public` 0 means any free one.

    The port listens on one `address` of the machine, or on all if it is empty.
    """

    public: int
    private: int
    allocation: str
    protocol: str = "tcp"
    address: str = ""


@dataclass(frozen=True, slots=True)
class LocationRule:
    """One accepted or rejected location. An empty field matches any."""

    continent: str
    country: str = ""
    city: str = ""
    asn: int = 0
    isp: str = ""


@dataclass(frozen=True, slots=True)
class LocationSpec:
    """The locations where an ensemble node may be, and where it may not."""

    accept: tuple[LocationRule, ...] = ()
    reject: tuple[LocationRule, ...] = ()


@dataclass(frozen=True, kw_only=True)
class NodeSpec:
    """One ensemble node: allocations that run on the same machine."""

    name: str
    allocations: tuple[str, ...] = ()
    ports: tuple[PortSpec, ...] = ()
    location: LocationSpec | None = None
    peer: str = ""
    redundancy: int = 0
    failure_recovery: str = "stay_down"

    @property
    def redeploys(self) -> bool:
        """Whether it goes on elsewhere when its machine is lost. It then has to end there by itself."""
        return self.failure_recovery == REDEPLOY or self.redundancy > 0

    @cached_property
    def ports_by_allocation(self) -> Mapping[str, list[PortSpec]]:
        """The ports of each allocation that has any."""
        found: dict[str, list[PortSpec]] = {}
        for port in self.ports:
            found.setdefault(port.allocation, []).append(port)
        return found

    @cached_property
    def port_holders(self) -> Mapping[int, str]:
        """The first allocation that names each public port."""
        return {port.public: port.allocation for port in reversed(self.ports) if port.public}


@dataclass(frozen=True, slots=True)
class EdgeSpec:
    """A constraint between two nodes: round trip at most `rtt_ms`, bandwidth at least `bw_kbps`; 0 means no limit."""

    source: str
    target: str
    rtt_ms: float = 0
    bw_kbps: float = 0


@dataclass(frozen=True, slots=True)
class SupervisorSpec:
    """A strategy for restarting allocations and further groups together."""

    strategy: str = ""
    allocations: tuple[str, ...] = ()
    children: tuple[SupervisorSpec, ...] = ()


@dataclass(frozen=True, slots=True)
class ContractSpec:
    """A contract that the deployment runs under."""

    did: str
    host: str = ""
    provider: str = ""
    requestor: str = ""


class IfRunning(StrEnum):
    """The fate of a scheduled run while the last one has not ended."""

    SKIP = "skip"
    QUEUE = "queue"
    REPLACE = "replace"


class IfMissed(StrEnum):
    """The runs that a schedule makes up for after the site was down."""

    ONCE = "once"
    SKIP = "skip"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class Timing:
    """When an ensemble runs: anew at the times of a `schedule`, or during `hours`. The fields are root members."""

    schedule: str = ""
    hours: str = ""
    time_zone: str = ""
    if_running: IfRunning = IfRunning.SKIP
    if_missed: IfMissed = IfMissed.ONCE


@dataclass(frozen=True, slots=True, kw_only=True)
class Ensemble:
    """A whole ensemble, valid by construction when it comes out of `parse`."""

    allocations: Mapping[str, AllocationSpec] = field(default_factory=dict)
    nodes: Mapping[str, NodeSpec] = field(default_factory=dict)
    edges: tuple[EdgeSpec, ...] = ()
    supervisor: SupervisorSpec | None = None
    scripts: Mapping[str, bytes] = field(default_factory=dict)
    keys: Mapping[str, str] = field(default_factory=dict)
    subnet_join: bool | None = None
    exclude_peers: tuple[str, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    contracts: Mapping[str, ContractSpec] = field(default_factory=dict)
    escalation_strategy: str = ""
    max_runtime_ns: int = 0
    spread: bool = False
    spread_evenly: bool = False
    weights: Mapping[str, float] = field(default_factory=dict)
    egress: str = ""
    timing: Timing = Timing()

    @property
    def sealed(self) -> bool:
        """Whether its workloads shall have no way out of their deployment."""
        return self.egress == NO_EGRESS

    @property
    def max_runtime_s(self) -> float:
        """The longest time from Running to the end of the deployment, 0 for any."""
        return self.max_runtime_ns / 1e9

    @property
    def only_tasks(self) -> bool:
        """Whether the deployment ends by itself, because every allocation is a task."""
        return all(allocation.type == AllocationType.TASK for allocation in self.allocations.values())

    def node_of(self, allocation: str) -> NodeSpec | None:
        """Return the node that holds `allocation`."""
        return next((node for node in self.nodes.values() if allocation in node.allocations), None)
