"""A version as the engine sees it: each allocation with a hash of what it runs."""

import hashlib
import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, astuple, dataclass, replace
from typing import Any, Final

from deployments.ensemble.graph import map_cross_node_dependencies
from deployments.ensemble.model import (
    START_FIRST,
    STOP_FIRST,
    AllocationSpec,
    AllocationType,
    Ensemble,
    LocationSpec,
    NodeSpec,
    UpdateSpec,
)
from deployments.ensemble.parts import extract_ensemble_part
from deployments.ensemble.workload.options import HOST

ONE_WRITER: Final = "only one instance may write to its volume"
# The members of an allocation that a new version changes without replacing its instance.
IN_PLACE_FIELDS: Final = frozenset(
    {"depends_on", "wait_for", "ready_when", "copy_of", "update", "rollback", "backup", "autoscale"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredAllocation:
    """One allocation of a version."""

    spec: AllocationSpec
    node: str
    hash: str
    redeploy: bool  # it gets another place when its machine is lost
    pinned: bool  # it runs only on its `peer`; with standbys that is just where it begins
    restores: bool = False  # on another machine it starts only from the backups of its volumes
    standbys: int = 0
    place: tuple[str, LocationSpec | None] = ("", None)  # the `peer` and the `location` of its ensemble node
    public: bool = False  # it has public ports
    far: tuple[str, ...] = ()  # its dependencies on other ensemble nodes
    shared: bool = False  # it shares a network with another allocation
    # Its ensemble node keeps containers, and the file does not allow to lose them.
    bound_to_machine: bool = False
    alone: bool = False  # its ensemble node has no other allocation

    def resolve_update_policy(self, *, back: bool = False) -> UpdateSpec:
        """Return how its instances are replaced by an update, or by one that goes `back`."""
        forward = self.spec.update or UpdateSpec()
        policy = (self.spec.rollback or UpdateSpec(order=forward.order)) if back else forward
        return replace(policy, parallelism=0, max_failure_ratio=0.0) if self.spec.group else policy

    def gap(self, *, back: bool = False) -> str:
        """Return why it cannot start beside the instance that it replaces, or "". Its node may know more reasons."""
        spec, order = self.spec, self.resolve_update_policy(back=back).order
        workload = spec.workload
        binding = {
            "its group starts together": spec.group,
            "a task runs only once at a time": spec.type == AllocationType.TASK,
            "its order is stop-first": order == STOP_FIRST,
            "it shares a network with another service": self.shared,
            "only one instance can have its MAC address": bool(workload.mac_address),
            "only one instance can have its fixed address": any(
                attachment.address for attachment in workload.attachments
            ),
            "it uses the machine's network": workload.network_mode == HOST,
            "only one instance can hold its public port": self.public and not spec.is_load_balanced,
        }
        # The owner may know that two instances get along with these.
        likely = {
            ONE_WRITER: any(not volume.read_only for volume in spec.volumes),
            "only one instance may use its GPU": bool(spec.resources.gpus),
            "only one instance may use its device": bool(workload.devices),
            "only one instance may have its hostname": bool(workload.hostname),
        }
        reasons = binding if order == START_FIRST else binding | likely
        return next((text for text, holds in reasons.items() if holds), "")

    @property
    def fenced(self) -> bool:
        """Whether a node of this site ends it when that is cut off. A pinned one could go nowhere else."""
        return self.redeploy and not self.pinned

    @property
    def resumes_from_results(self) -> bool:
        """Whether each attempt continues with the results of the one before. A kept container has its own files."""
        return self.spec.keeps_results and not self.bound_to_machine

    @property
    def independent(self) -> bool:
        """Whether it may stop and start on its machine without the orchestrator, and without other allocations."""
        return self.alone and not (self.redeploy or self.spec.group or self.spec.depends_on)

    @property
    def leased_on_resume(self) -> bool:
        """Whether it may go elsewhere if its site cannot start it again. It would lose the files of its container."""
        return self.redeploy or not (self.bound_to_machine or self.spec.workload.keep_container)


def build_desired_allocations(ensemble: Ensemble) -> dict[str, DesiredAllocation]:
    """Return the allocations of an ensemble by name."""
    sharing = {
        name
        for spec in ensemble.allocations.values()
        if spec.network_owner
        for name in (spec.name, spec.network_owner)
    }
    far = map_cross_node_dependencies(ensemble)
    bound = {node.name for node in ensemble.nodes.values() if _is_bound_to_machine(ensemble, node)}
    return {
        name: DesiredAllocation(
            spec=ensemble.allocations[name],
            node=node.name,
            hash=_hash_allocation(ensemble, node, name),
            redeploy=node.redeploys,
            pinned=bool(node.peer) and not node.redundancy,
            restores=node.restores,
            standbys=node.redundancy,
            place=(node.peer, node.location),
            public=name in node.ports_by_allocation,
            far=far.get(name, ()),
            shared=name in sharing,
            bound_to_machine=node.name in bound,
            alone=len(node.allocations) == 1,
        )
        for node in ensemble.nodes.values()
        for name in node.allocations
    }


def _is_bound_to_machine(ensemble: Ensemble, node: NodeSpec) -> bool:
    specs = [ensemble.allocations[name] for name in node.allocations]
    # A group gets new containers whenever it starts again.
    if node.redeploys or any(spec.group for spec in specs):
        return False
    return any(spec.workload.keep_container for spec in specs)


def normalize_immutable_fields(spec: AllocationSpec) -> dict[str, Any]:
    """Return the members that an instance cannot change, in one form for all ways to write them.

    Times of files, other names of volumes and the login for the registry do not change what runs.
    """
    original = spec.workload
    workload = replace(
        original,
        registry_login=None,
        # The order of these lists means nothing.
        cap_add=tuple(sorted(original.cap_add)),
        cap_drop=tuple(sorted(original.cap_drop)),
        network_aliases=tuple(sorted(original.network_aliases)),
        tmpfs=tuple(sorted(original.tmpfs)),
        expose=tuple(sorted(original.expose, key=str)),
        unnamed_volumes=tuple(sorted(original.unnamed_volumes)),
        environment=_sort_variables(original.environment),
        secret_environment=_sort_variables(original.secret_environment),
        files=tuple(
            replace(file, modified="") for file in sorted(original.files, key=lambda file: file.path)
        ),
    )
    volumes = sorted(spec.volumes, key=lambda volume: volume.mount_destination)
    normalized = replace(
        spec,
        workload=workload,
        revision="",
        volumes=tuple(replace(volume, formerly=(), stands_for="", shared=False) for volume in volumes),
    )
    document = normalized.document()
    return {key: value for key, value in document.items() if key not in IN_PLACE_FIELDS}


def _sort_variables(variables: tuple[str, ...]) -> tuple[str, ...]:
    """The later of two variables with one name counts, and the sort keeps their order."""
    return tuple(sorted(variables, key=lambda entry: entry.partition("=")[0]))


def _hash_allocation(ensemble: Ensemble, node: NodeSpec, name: str) -> str:
    """Return a hash of all that an instance cannot change while it runs.

    It is never stored. A release that hashes more therefore replaces nothing.
    """
    spec = ensemble.allocations[name]
    content = (
        node.name,
        # A move takes a running task along, and one that has completed must not run again for it.
        node.peer if spec.type == AllocationType.SERVICE else "",
        node.redeploys,  # only a new instance gets a lease
        node.location and asdict(node.location),
        # A container cannot hand its port to a load balancer. Unless the number is fixed, that gets another one.
        spec.is_load_balanced and any(port.public for port in node.ports_by_allocation.get(name, ())),
        normalize_immutable_fields(spec),
        spec.revision,
        ensemble.egress,  # its machine may have no firewall
        # A container cannot follow the one whose network it shares.
        _hash_allocation(ensemble, node, spec.network_owner) if spec.network_owner else "",
        sorted(astuple(port) for port in node.ports_by_allocation.get(name, ())),
        [ensemble.scripts[script].hex() for script in spec.provision],
    )
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def choose_canaries(
    before: Mapping[str, DesiredAllocation], after: Mapping[str, DesiredAllocation], count: int
) -> set[str]:
    """Return what an update replaces before it pauses, with the single services on which that depends.

    That is `count` copies of each changed service with copies; without such a service, `count` allocations.
    """
    changed = [
        name for name, desired in after.items() if name not in before or before[name].hash != desired.hash
    ]
    replicas: dict[str, list[str]] = {}
    for name in changed:
        replicas.setdefault(after[name].spec.copy_of, []).append(name)
    singles = replicas.pop("", [])
    # A group cannot run in two versions.
    first = (names if after[names[0]].spec.group else names[:count] for names in replicas.values())
    chosen = [name for names in first for name in names] or singles[:count]
    canaries: set[str] = set()
    while chosen:
        if (name := chosen.pop()) not in canaries:
            canaries.add(name)
            chosen += (other for other in after[name].spec.depends_on if not after[other].spec.copy_of)
    return canaries


def extract_allocations(ensemble: Ensemble, names: Collection[str]) -> Ensemble:
    """Return the ensemble with nothing but these allocations and their nodes."""
    wanted = set(names)
    nodes = [node.name for node in ensemble.nodes.values() if not wanted.isdisjoint(node.allocations)]
    part = extract_ensemble_part(narrow_ensemble_nodes(ensemble, wanted, {}), set(nodes))
    alone = {
        name: spec.with_dependencies({other: () for other in spec.depends_on if other not in wanted})
        for name, spec in part.allocations.items()
    }
    return replace(part, allocations=alone)


def narrow_ensemble_nodes(ensemble: Ensemble, names: Collection[str], peers: Mapping[str, str]) -> Ensemble:
    """Return the ensemble in which the nodes of these allocations have no others, for a bid or a commit.

    `peers` pins ensemble nodes to peer ids.
    """
    wanted = set(names)
    nodes = dict(ensemble.nodes)
    for node in ensemble.nodes.values():
        if own := tuple(name for name in node.allocations if name in wanted):
            ports = tuple(port for port in node.ports if port.allocation in wanted)
            nodes[node.name] = replace(
                node, allocations=own, ports=ports, peer=peers.get(node.name, node.peer)
            )
    return replace(ensemble, nodes=nodes)
