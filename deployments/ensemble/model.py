"""The typed, immutable form of an ensemble: sizes in bytes, cores in hundredths, clock speeds in hertz.

Each of its maps is a record in `members` or `workload`, which reads, stores and describes itself. Other packages import
them from here.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

from deployments.ensemble import schema_fragments
from deployments.ensemble.choices import FREE, LIMIT, OFFER, IfMissed, IfRunning
from deployments.ensemble.fields import field_types, resources, root_fields
from deployments.ensemble.fields.allocations import (
    COMPLETED,
    HEALTHY,
    MAY_COMPLETE,
    READY_WHEN,
    STARTED,
    AllocationSpec,
    AllocationType,
    KeySpec,
)
from deployments.ensemble.fields.backup import BackupSpec
from deployments.ensemble.fields.healthcheck import (
    END,
    IMAGE,
    KEEP,
    NONE,
    RETRIES_MAX,
    ExpectedResponse,
    HealthcheckSpec,
)
from deployments.ensemble.fields.lifetime import (
    IDLE_TIME,
    SLEEP_AFTER,
    RestartSpec,
    Timing,
)
from deployments.ensemble.fields.nodes import REDEPLOY, LocationSpec, NodeSpec, PortSpec
from deployments.ensemble.fields.policies import (
    CONTINUE,
    PAUSE,
    START_FIRST,
    STOP_FIRST,
    AutoscaleSpec,
    UpdateSpec,
)
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import FieldType, Spec, declare_field
from deployments.ensemble.fields.resources import ResourceSpec
from deployments.ensemble.fields.root_fields import ContractSpec, EdgeSpec, SupervisorSpec
from deployments.ensemble.fields.volumes import VolumeSpec
from deployments.ensemble.names import LABEL, NODE_NAME

__all__ = [
    "AllocationSpec",
    "AllocationType",
    "AutoscaleSpec",
    "BackupSpec",
    "COMPLETED",
    "CONTINUE",
    "ContractSpec",
    "EGRESS",
    "END",
    "EXTERNAL_VOLUMES",
    "NETWORK_VOLUMES",
    "EdgeSpec",
    "Ensemble",
    "HEALTHY",
    "HealthcheckSpec",
    "IMAGE",
    "IfMissed",
    "IfRunning",
    "KEEP",
    "KeySpec",
    "FREE",
    "LIMIT",
    "LocationSpec",
    "MAY_COMPLETE",
    "NONE",
    "NO_EGRESS",
    "PUBLIC_EGRESS",
    "NodeSpec",
    "OFFER",
    "PAUSE",
    "PortSpec",
    "READY_WHEN",
    "REDEPLOY",
    "RETRIES_MAX",
    "ResourceSpec",
    "ExpectedResponse",
    "RestartSpec",
    "SLEEP_AFTER",
    "STARTED",
    "START_FIRST",
    "STOP_FIRST",
    "SupervisorSpec",
    "Timing",
    "UpdateSpec",
    "VolumeSpec",
]
EGRESS, NO_EGRESS, PUBLIC_EGRESS = "egress", "none", "internet"
# The key in `metadata` with the names of the volumes that are not deleted with the deployment.
EXTERNAL_VOLUMES = "external_volumes"
# The key with the names of the local volumes for which a compose file has asked for a network share.
NETWORK_VOLUMES = "network_volumes"


def _make_named_records_type[Named: (AllocationSpec, NodeSpec)](
    kind: type[Named], about: str, pattern: str
) -> FieldType[Mapping[str, Named]]:
    def load(value: object) -> Mapping[str, Named]:
        return {
            name: kind.load(body, name=name)
            for name, body in field_types.make_type_loader(dict)(value).items()
        }

    return field_types.externally_read(
        schema_fragments.build_map_schema(kind.build_schema(about), "", pattern), {}, load
    )


@dataclass(frozen=True, kw_only=True)
class Ensemble(Spec):
    """A whole ensemble, valid by construction when it comes out of `parse`."""

    WHAT, REQUIRED = "an ensemble", ("allocations", "nodes")

    allocations: Mapping[str, AllocationSpec] = declare_field(
        _make_named_records_type(AllocationSpec, "one workload", LABEL.pattern),
        "the workloads by name",
        always=True,
    )
    nodes: Mapping[str, NodeSpec] = declare_field(
        _make_named_records_type(NodeSpec, "allocations that run on the same machine", NODE_NAME.pattern),
        "groups of allocations that run on the same machine, by name",
        always=True,
    )
    edges: tuple[EdgeSpec, ...] = declare_field(
        field_types.record_list(EdgeSpec), "latency and bandwidth constraints between nodes"
    )
    supervisor: SupervisorSpec | None = declare_field(
        replace(field_types.nested_record(SupervisorSpec), schema=root_fields.SUPERVISOR_REF),
        "groups of allocations that are restarted together",
    )
    keys: Mapping[str, str] = declare_field(root_fields.TEXTS, "named keys")
    scripts: Mapping[str, bytes] = declare_field(root_fields.SCRIPTS, "provisioning scripts by name")
    subnet_join: bool | None = declare_field(
        root_fields.SUBNET, "the ensemble's private network", key="subnet"
    )
    exclude_peers: tuple[str, ...] = declare_field(
        field_types.text_list(), "names or peer ids of machines that must not run the deployment"
    )
    site: str = declare_field(
        field_types.text(), "the name or DID of the only site that may run the deployment"
    )
    metadata: Mapping[str, str] = declare_field(
        root_fields.TEXTS, "free-form labels; `name` is the deployment's display name"
    )
    contracts: Mapping[str, ContractSpec] = declare_field(
        root_fields.CONTRACTS, "the contracts under which the deployment runs, by name"
    )
    escalation_strategy: str = declare_field(
        field_types.choice_with_default((REDEPLOY, "teardown")),
        "after too many restarts: redeploy restarts everything, and teardown fails the deployment",
    )
    max_runtime_ns: int = declare_field(
        field_types.duration_with_default(
            "the deployment's time limit, counted from the status Running", example="2h or 7d"
        ),
        key="max_runtime",
    )
    sleep_after_ns: int | None = declare_field(
        IDLE_TIME,
        "scale to zero: the deployment frees its capacity after this idle time, and the next use wakes it",
        key=SLEEP_AFTER,
    )
    spread: bool = declare_field(field_types.flag(), "no two nodes on the same machine")
    spread_evenly: bool = declare_field(
        field_types.flag(),
        "distribute the nodes evenly over the machines that bid",
    )
    weights: Mapping[str, float] = declare_field(
        root_fields.BID_WEIGHTS, "the weight of each criterion by which machines are compared"
    )
    egress: str = declare_field(
        field_types.choice_with_default((NO_EGRESS, PUBLIC_EGRESS)),
        "outgoing traffic; none: only within the deployment; internet: at most what guests may reach",
    )
    timing: Timing = Timing()

    @classmethod
    def build_property_schemas(cls) -> schema_fragments.Schema:
        """Return the schema of each member, also of those that the parser resolves."""
        return {
            "version": schema_fragments.build_enum_schema(("V1",), "the format's version", "V1"),
            **super().build_property_schemas(),
            "resources": schema_fragments.build_map_schema(
                resources.SCHEMA, "named templates that allocations can refer to"
            ),
            "volumes": schema_fragments.build_map_schema(
                VolumeSpec.build_schema(), "named templates that allocations can refer to"
            ),
            **Timing.build_property_schemas(),
        }

    def check_and_normalize(self, reader: FieldReader) -> Self:
        timing = Timing.read(reader)
        if timing.hours and timing.schedule:
            reader.error(
                "hours", "an ensemble has `hours` or a `schedule`, not both", "a cron line can name hours"
            )
        elif timing.hours and self.allocations and self.only_tasks:
            reader.error(
                "hours", "hours are for services, and this has only tasks", 'write `schedule: "0 8 * * *"`'
            )
        timed = replace(self, timing=timing, sleep_after_ns=self._resolve_sleep_after(reader))
        if timed.sleep_after_ns and self.allocations and (obstacle := timed.sleep_obstacle):
            reader.error(SLEEP_AFTER, obstacle, "leave it out")
        return timed

    def _resolve_sleep_after(self, reader: FieldReader) -> int | None:
        """Return `sleep_after`, which follows from `autoscale` if every service may be without a copy."""
        services = [spec for spec in self.allocations.values() if spec.type == AllocationType.SERVICE]
        times = [
            spec.autoscale.shrink_after_ns for spec in services if spec.autoscale and not spec.autoscale.min
        ]
        if not times or self.sleep_after_ns:
            return self.sleep_after_ns
        if len(times) < len(services) or self.sleep_after_ns == 0:
            message = "with `min: 0`, the last replica ends only when the whole deployment sleeps"
            reader.error(SLEEP_AFTER, message, "write `sleep_after: 10m`, or deploy that service by itself")
        return max(times)

    @property
    def sleep_obstacle(self) -> str:
        """Why it cannot sleep; empty if it can."""
        services = [spec for spec in self.allocations.values() if spec.type == AllocationType.SERVICE]
        if not services or self.timing.schedule:
            return "only services sleep, and no tasks or runs of a schedule"
        losing = (spec for spec in services if spec.abilities.loses_files_on_stop)
        return next(
            (f"only containers keep their files in sleep, and {spec.name} is none" for spec in losing), ""
        )

    @property
    def sleep_after_s(self) -> float:
        """The time without use after which it sleeps, 0 for never."""
        return (self.sleep_after_ns or 0) / 1e9

    @property
    def autoscaled(self) -> dict[str, AutoscaleSpec]:
        """The services whose copies follow their load."""
        return {spec.service: spec.autoscale for spec in self.allocations.values() if spec.autoscale}

    @property
    def on_demand(self) -> bool:
        """Whether its use decides how much of it runs."""
        return bool(self.sleep_after_ns or self.autoscaled)

    @property
    def max_runtime_s(self) -> float:
        """The longest time from Running to the end of the deployment, 0 for any."""
        return self.max_runtime_ns / 1e9

    @property
    def only_tasks(self) -> bool:
        """Whether the deployment ends by itself, because every allocation is a task."""
        return all(allocation.type == AllocationType.TASK for allocation in self.allocations.values())

    def find_allocation_node(self, allocation: str) -> NodeSpec | None:
        """Return the node that holds `allocation`."""
        return next((node for node in self.nodes.values() if allocation in node.allocations), None)
