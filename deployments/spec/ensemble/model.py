"""The typed, immutable form of an ensemble: sizes in bytes, cores in hundredths, clock speeds in hertz.

Each of its maps is a record in `members` or `workload`, which reads, stores and describes itself. Other packages import
them from here.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self, TypeVar

from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members import forms, resources, root_members
from deployments.spec.ensemble.members.allocations import (
    COMPLETED,
    HEALTHY,
    MAY_COMPLETE,
    READY_WHEN,
    STARTED,
    AllocationSpec,
    AllocationType,
    KeySpec,
)
from deployments.spec.ensemble.members.autoscale import AutoscaleSpec
from deployments.spec.ensemble.members.backup import BackupSpec
from deployments.spec.ensemble.members.fields import Fields
from deployments.spec.ensemble.members.healthcheck import (
    END,
    IMAGE,
    KEEP,
    NONE,
    RETRIES_MAX,
    HealthcheckSpec,
    Response,
)
from deployments.spec.ensemble.members.lifetime import (
    IDLE_TIME,
    SLEEP_AFTER,
    IfMissed,
    IfRunning,
    RestartSpec,
    Timing,
)
from deployments.spec.ensemble.members.nodes import REDEPLOY, LocationSpec, NodeSpec, PortSpec
from deployments.spec.ensemble.members.records import Form, Spec, member
from deployments.spec.ensemble.members.resources import LIMIT, OFFER, ResourceSpec
from deployments.spec.ensemble.members.root_members import ContractSpec, EdgeSpec, SupervisorSpec
from deployments.spec.ensemble.members.updates import CONTINUE, PAUSE, START_FIRST, STOP_FIRST, UpdateSpec
from deployments.spec.ensemble.members.volumes import VolumeSpec
from deployments.spec.ensemble.names import LABEL, NODE_NAME
from deployments.spec.ensemble.workload.model import EXECUTORS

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
    "EXECUTORS",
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
    "Response",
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
Named = TypeVar("Named", AllocationSpec, NodeSpec)
EGRESS, NO_EGRESS, PUBLIC_EGRESS = "egress", "none", "internet"
# The key in `metadata` with the names of the volumes that are not deleted with the deployment.
EXTERNAL_VOLUMES = "external_volumes"
# The key with the names of the local volumes for which a compose file has asked for a network share.
NETWORK_VOLUMES = "network_volumes"


def _named(kind: type[Named], about: str, pattern: str) -> Form[Mapping[str, Named]]:
    def load(value: object) -> Mapping[str, Named]:
        return {name: kind.load(body, name=name) for name, body in forms.stored_as(dict)(value).items()}

    return forms.apart(fragments.named(kind.schema(about), "", pattern), {}, load)


@dataclass(frozen=True, kw_only=True)
class Ensemble(Spec):
    """A whole ensemble, valid by construction when it comes out of `parse`."""

    WHAT, REQUIRED = "an ensemble", ("allocations", "nodes")

    allocations: Mapping[str, AllocationSpec] = member(
        _named(AllocationSpec, "one workload", LABEL.pattern), "the workloads by name", always=True
    )
    nodes: Mapping[str, NodeSpec] = member(
        _named(NodeSpec, "what sits together on one machine", NODE_NAME.pattern),
        "the nodes by name",
        always=True,
    )
    edges: tuple[EdgeSpec, ...] = member(forms.records(EdgeSpec), "constraints between nodes")
    supervisor: SupervisorSpec | None = member(
        replace(forms.record(SupervisorSpec), schema=root_members.SUPERVISOR_REF),
        "what is restarted together",
    )
    keys: Mapping[str, str] = member(root_members.TEXTS, "named keys")
    scripts: Mapping[str, bytes] = member(root_members.SCRIPTS, "provisioning scripts by name")
    subnet_join: bool | None = member(root_members.SUBNET, "the ensemble's private network", key="subnet")
    exclude_peers: tuple[str, ...] = member(forms.names(), "peer ids that are not asked")
    metadata: Mapping[str, str] = member(root_members.TEXTS, "free texts; name is what people see")
    contracts: Mapping[str, ContractSpec] = member(
        root_members.CONTRACTS, "the contracts under which it runs, by name"
    )
    escalation_strategy: str = member(forms.word((REDEPLOY, "teardown")), "when recovery fails")
    max_runtime_ns: int = member(
        forms.period("the longest time from Running to its end", example="2h or 7d"), key="max_runtime"
    )
    sleep_after_ns: int | None = member(
        IDLE_TIME, "it frees its room after so long without use, and the next use wakes it", key=SLEEP_AFTER
    )
    spread: bool = member(forms.flag(), "no two nodes on the same machine")
    spread_evenly: bool = member(
        forms.flag(),
        "the nodes go to different machines as far as those bid, and share them evenly otherwise",
    )
    weights: Mapping[str, float] = member(
        root_members.BID_WEIGHTS, "how much each part of a bid's cost counts"
    )
    egress: str = member(
        forms.word((NO_EGRESS, PUBLIC_EGRESS)),
        "none: the workloads reach nothing outside their deployment; internet: at most what guests reach",
    )
    timing: Timing = Timing()

    @classmethod
    def properties(cls) -> fragments.Schema:
        """Return the schema of each member, also of those that the parser resolves."""
        return {
            "version": fragments.one_of(("V1",), "the format's version", "V1"),
            **super().properties(),
            "resources": fragments.named(resources.SCHEMA, "templates by name"),
            "volumes": fragments.named(VolumeSpec.schema(), "templates by name"),
            **Timing.properties(),
        }

    def checked(self, written: Fields) -> Self:
        timing = Timing.read(written)
        if timing.hours and timing.schedule:
            written.error(
                "hours", "an ensemble has `hours` or a `schedule`, not both", "a cron line can name hours"
            )
        elif timing.hours and self.allocations and self.only_tasks:
            written.error(
                "hours", "hours are for services, and this has only tasks", 'write `schedule: "0 8 * * *"`'
            )
        timed = replace(self, timing=timing, sleep_after_ns=self._sleep_after(written))
        if timed.sleep_after_ns and self.allocations and (obstacle := timed.sleep_obstacle):
            written.error(SLEEP_AFTER, obstacle, "leave it out")
        return timed

    def _sleep_after(self, written: Fields) -> int | None:
        """Return `sleep_after`, which follows from `autoscale` if every service may be without a copy."""
        services = [spec for spec in self.allocations.values() if spec.type == AllocationType.SERVICE]
        times = [
            spec.autoscale.shrink_after_ns for spec in services if spec.autoscale and not spec.autoscale.min
        ]
        if not times or self.sleep_after_ns:
            return self.sleep_after_ns
        if len(times) < len(services) or self.sleep_after_ns == 0:
            said = "with `min: 0`, the last copy ends only when the whole deployment sleeps"
            written.error(SLEEP_AFTER, said, "write `sleep_after: 10m`, or deploy that service by itself")
        return max(times)

    @property
    def sleep_obstacle(self) -> str:
        """Why it cannot sleep; empty if it can."""
        services = [spec for spec in self.allocations.values() if spec.type == AllocationType.SERVICE]
        if not services or self.timing.schedule:
            return "only services sleep, and no tasks or runs of a schedule"
        losing = (spec for spec in services if spec.executor in ("process", "vm"))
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

    def node_of(self, allocation: str) -> NodeSpec | None:
        """Return the node that holds `allocation`."""
        return next((node for node in self.nodes.values() if allocation in node.allocations), None)
