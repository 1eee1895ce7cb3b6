"""Whether each node of this site bids or refuses, by capacity and preferences, and what it could run instead.

Bids, plans and the queue all use `offers`, so they cannot disagree. A node checks the ensemble nodes in order and
counts those that it bids for, so all of them fit on it together.

`owner_percent` is checked for a bid, and not again at its commit. So two deployments that start at the same time can
exceed it together.

Two nodes with room for one of two equal ensemble nodes would both bid for the first and refuse the second. So each node
bids for both, and its bids say how much it has for all of them; the placement then keeps within that.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from capabilities.selectors import get_site_identity
from deployments.bids.rules.request import (
    RequestedEnsemble,
    RequestedNode,
    derive_bid_resources,
    is_at_location,
    may_be_rejected,
    sum_node_resources,
    to_ledger_resources,
)
from deployments.costs.services.coverage import ContractCoverage
from deployments.ensemble.model import EGRESS, Ensemble
from deployments.ensemble.unsupported_fields import UNSUPPORTED_VOLUME_TYPES
from deployments.ensemble.workload.options import parse_platform_architecture
from deployments.ensemble.workload.virtual_machine import ALONE, KVM, UEFI
from deployments.lending.pauses import find_refusal_reason, list_pauses_for_owner
from deployments.rules.confinement import explain_missing_allowances
from deployments.rules.cuda import explain_unusable_gpus
from deployments.rules.demand import Demand, compute_max_duration_s
from deployments.rules.reasons import TRANSIENT, VOLUME_HERE, ReasonLine, build_reason_line
from node.allowances.services import build_allowance_hint, load_allowance_names
from node.firewall.decline_reasons import list_firewall_decline_reasons
from node.machines.rules.engines import ENGINE_LIMITATIONS
from node.machines.rules.executors import get_abilities
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.machines.services.balance import build_ledger_account
from node.machines.services.capacity import CapacityChecker
from node.machines.services.disk_usage import sum_kept_container_bytes
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node, Reservation
from node.peers.selectors.names import get_site_name
from node.profile.rules.preferences import WorkRequestFacts, compare
from node.profile.services import describe_location_source, place_of
from node.selectors import find_onboarded_resources
from node.volumes.services import sum_settled_volume_bytes

__all__ = [
    "compute_demand",
    "list_location_mismatches",
    "to_ledger_resources",
    "sum_node_resources",
    "offers",
]

# Checks on amounts that a bid states as free.
CAPACITY_CHECKS = frozenset({"cpu", "ram", "disk", "machine.ram", "machine.disk", "ports"})
GPU_CHECKS = frozenset({"gpus"})


def compute_demand(ensemble: Ensemble) -> Demand:
    """Return the resources, ports, executors and time that all allocations of an ensemble need."""
    ports = [port for spec in ensemble.nodes.values() for port in spec.ports]
    return Demand(
        tuple(
            derive_bid_resources(ensemble.allocations[name])
            for spec in ensemble.nodes.values()
            for name in spec.allocations
        ),
        frozenset(port.public for port in ports if port.public),
        sum(1 for port in ports if not port.public),
        frozenset(allocation.executor for allocation in ensemble.allocations.values()),
        compute_max_duration_s(ensemble),
        tuple(
            standby_resources
            for spec in ensemble.nodes.values()
            if spec.redundancy
            for standby_resources in [sum_node_resources(spec, ensemble)] * spec.redundancy
        ),
    )


def offers(
    node: Node,
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    ahead: QueueAhead = NOBODY_AHEAD,
    empty: bool = False,
    fitting: CapacityChecker | None = None,
) -> dict[str, list[ReasonLine]]:
    """Return for each ensemble node every reason why this node cannot run it; without a reason, the node bids.

    `usage`, `ahead` and `empty` are those of `CapacityChecker`; `fitting` is an unused one of this node, if the
    caller has one. A reason is marked as passing if an empty node would not give it.
    """
    fitting = fitting or CapacityChecker(node, usage, ahead=ahead, empty=empty, claimant=requested.claimant)
    reasons_by_node = _check_requested_nodes(node, requested, fitting, owner=owner, empty=empty)
    if any(reasons_by_node.values()) and not empty:
        reasons_if_empty = _check_requested_nodes(
            node, requested, CapacityChecker(node, empty=True), owner=owner, empty=True
        )
        for name, lines in reasons_by_node.items():
            permanent = {(reason["check"], reason["path"]) for reason in reasons_if_empty[name]}
            for reason in lines:
                reason["passing"] = "" if (reason["check"], reason["path"]) in permanent else TRANSIENT
    return reasons_by_node


def _check_requested_nodes(
    node: Node,
    requested: RequestedEnsemble,
    fitting: CapacityChecker,
    *,
    owner: Identity,
    empty: bool,
) -> dict[str, list[ReasonLine]]:
    preferences = OwnerPreferences(node, owner, requested, empty=empty)
    reasons_by_node = {}
    for requested_node in requested.for_node(node.pk).nodes:
        reasons = _check_constraints(node, requested_node, requested.excluded, owner)
        if requested.site and requested.site != get_site_identity().did:
            text = f"it may run only at {get_site_name(requested.site)}"
            reasons += (Reason("peer", text, "site", hint="choose another site, or none"),)
        if requested_node.frameworks and (
            unusable := explain_unusable_gpus(requested_node.frameworks, fitting.offered_gpus)
        ):
            reasons += (unusable,)
        reasons += preferences.list_refusal_reasons(requested_node)
        reasons += fitting.list_shortages(
            requested_node.parts,
            requested_node.static_ports,
            requested_node.dynamic_ports,
            own=not owner.is_guest,
            asker=owner,
        )
        if (
            requested_node.volume_reason
            and requested_node.peer == node.peer_id
            and {reason.check for reason in reasons} - {"executor"}
        ):
            reasons += (replace(requested_node.volume_reason, check=VOLUME_HERE),)
        reasons_by_node[requested_node.name] = [
            build_reason_line(reason, subject=requested_node.name, peer=node.name) for reason in reasons
        ]
        if not reasons:
            fitting.deduct_demands(
                requested_node.parts, requested_node.static_ports, requested_node.dynamic_ports
            )
            preferences.take(requested_node)
    return reasons_by_node


def _check_constraints(
    node: Node, requested_node: RequestedNode, excluded: frozenset[str], owner: Identity
) -> tuple[Reason, ...]:
    reasons: list[Reason] = []
    if node.peer_id in excluded and node.peer_id not in requested_node.unfit:
        reasons.append(
            Reason(
                "exclusion",
                "the deployment excludes this machine",
                f"nodes.{requested_node.name}",
                needed="a peer that is not excluded",
                available=node.peer_id,
                hint="leave it out of exclude_peers",
            )
        )
    if requested_node.volume_reason and requested_node.peer != node.peer_id:
        reasons.append(requested_node.volume_reason)
    elif requested_node.peer and requested_node.peer != node.peer_id:
        reasons.append(
            Reason(
                "peer",
                "the deployment pins it to another machine",
                f"nodes.{requested_node.name}.peer",
                needed=requested_node.peer,
                available=node.peer_id,
                hint="remove `peer`, or name a machine that is connected",
            )
        )
    if unfit := requested_node.unfit.get(node.peer_id):
        reasons.append(unfit)
    if not requested_node.peer or requested_node.volume_reason:
        reasons += list_location_mismatches(node, requested_node.name, requested_node.location)
    if requested_node.allowances:
        reasons += explain_missing_allowances(
            requested_node.allowances, load_allowance_names(node, owner), build_allowance_hint(node, owner)
        )
    reasons += list_firewall_decline_reasons(
        node, owner, requested_node.executors, sealed=EGRESS in requested_node.features
    )
    for kind, path in requested_node.unmounted:
        reason, instead = UNSUPPORTED_VOLUME_TYPES[kind]
        reasons.append(Reason("volume", reason, path, needed=kind, available="local", hint=instead))
    for executor, path in requested_node.executors:
        state = node.executors.get(executor, {})
        if not state.get("available"):
            here = sorted(key for key, value in node.executors.items() if value.get("available"))
            reasons.append(
                Reason(
                    "executor",
                    f"executor {executor} is not available here"
                    + (f": {state['detail']}" if state.get("detail") else ""),
                    path,
                    needed=executor,
                    available=", ".join(here) or "none",
                    hint=state.get("hint", "") or f"{DMS} doctor says what each lack costs",
                )
            )
        elif get_abilities(executor).needs_limits_for_guests and state.get("unlimited") and owner.is_guest:
            message = "this machine runs sandboxes only for its own people"
            hint = f"{DMS} doctor on {node.name} tells its owner why"
            reasons.append(Reason("executor", message, path, needed=executor, hint=hint))
    for ability, path in requested_node.abilities:
        if ability in node.executors.get("docker", {}).get("cannot", ()):
            lack = ENGINE_LIMITATIONS[ability]
            reasons.append(Reason("engine", lack.what, path, needed=ability, hint=lack.hint))
    return (*reasons, *_check_platforms(node, requested_node))


def _check_platforms(node: Node, requested_node: RequestedNode) -> Iterator[Reason]:
    """Yield a reason for each platform whose images the kernel of this node cannot run, and for what guests lack."""
    architectures = node.executors.get("docker", {}).get("platforms")
    guests = node.executors.get("vm", {})
    ports = requested_node.static_ports or requested_node.dynamic_ports
    for executor, path in (
        requested_node.executors if ports and ALONE in (guests.get("platforms") or ()) else ()
    ):
        if get_abilities(executor).boots_guest:
            yield Reason(
                "port",
                "virtual machines have no network on this machine, because Docker is missing there",
                path,
                hint="leave the ports out, or install Docker on the machine",
            )
    for platform, path in requested_node.platforms:
        if platform == KVM and guests.get("available") and KVM not in (guests.get("platforms") or ()):
            yield Reason(
                KVM,
                "this machine emulates the processor of virtual machines, which is many times slower",
                path,
                needed="KVM",
                available="an emulated processor",
                hint="leave `kvm` out, or deploy to a machine whose page says that it has KVM",
            )
        if platform == UEFI and guests.get("available") and UEFI not in (guests.get("platforms") or ()):
            hint = "install it there (Debian, Ubuntu: apt install ovmf), and restart dms on that machine"
            yield Reason(UEFI, "this machine has no UEFI firmware for virtual machines", path, hint=hint)
    for platform, path in requested_node.platforms if architectures else ():
        if (architecture := parse_platform_architecture(platform)) and architecture not in architectures:
            yield Reason(
                "platform",
                f"this machine does not run images for {platform}",
                path,
                needed=platform,
                available=", ".join(f"linux/{name}" for name in architectures),
                hint="name one of its platforms, leave `platform` out, or install an emulator there (qemu-user-static)",
            )


def list_location_mismatches(node: Node, name: str, constraint: Mapping[str, Any]) -> Sequence[Reason]:
    """Return why the place of a node does not meet the `location` of the ensemble node `name`."""
    place = place_of(node)
    here = (
        ", ".join(str(value) for value in place.values() if value)
        or f"unknown: {describe_location_source(node)['detail']}"
    )
    accept, reject = constraint.get("accept") or [], constraint.get("reject") or []
    if accept and not any(is_at_location(place, rule) for rule in accept):
        return [
            Reason(
                "location",
                "this machine is at none of the places that the deployment accepts",
                f"nodes.{name}.location.accept",
                needed=" or ".join(", ".join(map(str, item.values())) for item in accept),
                available=here,
                hint=f"the machine's owner sets its location: {DMS} machines capability --location",
            )
        ]
    if any(is_at_location(place, rule) for rule in reject):
        return [
            Reason(
                "location",
                "the deployment rejects the place of this machine",
                f"nodes.{name}.location.reject",
                needed="a place that is not rejected",
                available=here,
                hint="leave this place out of location.reject",
            )
        ]
    if may_be_rejected(place, reject):
        return [
            Reason(
                "location",
                "this machine may be at a place that the deployment rejects",
                f"nodes.{name}.location.reject",
                needed="a location that rules out the rejected places",
                available=here,
                hint=f"the machine's owner sets its location: {DMS} machines capability --location",
            )
        ]
    return []


class OwnerPreferences:
    """Checks ensemble nodes of one orchestrator against the preferences of a node's owner; reads the database once."""

    def __init__(
        self, node: Node, owner: Identity, requested: RequestedEnsemble, *, empty: bool = False
    ) -> None:
        """With `empty`, check as if nothing ran on the node, and for any time of day."""
        self._node, self._empty, self._taken = node, empty, Resources()
        self._cover = ContractCoverage.for_request(owner, requested.contracts, timezone.now())
        self._giving_way = requested.claimant.predecessors
        self._pauses = [] if empty else list_pauses_for_owner(owner, timezone.now())
        if node.preferences:
            used = []
            if not empty:
                account = build_ledger_account(
                    Reservation.objects.filter(node=node, owner=owner), timezone.now()
                )
                used.append(account.filter_concurrent(requested.claimant).compute_peak_held())
                used.append(
                    Resources(
                        disk_bytes=sum_settled_volume_bytes(node, owner)
                        + sum_kept_container_bytes(node, owner=owner)
                    )
                )
            self._facts = WorkRequestFacts(
                owner=owner.did,
                executors=frozenset(),
                needed=Resources(),
                held=sum_resource_amounts(used),
                onboarded=find_onboarded_resources(node) or Resources(),
                offered=requested.price,
                is_guest=owner.is_guest,
                under_contract=bool(self._cover.contract or self._cover.against),
                now=timezone.now(),
            )

    def list_refusal_reasons(self, requested_node: RequestedNode) -> tuple[Reason, ...]:
        """Return every preference and contract that excludes this ensemble node beside those taken before it."""
        pinned = requested_node.peer == self._node.peer_id
        needs_gpu = any(part.gpus for part in requested_node.parts)
        paused = find_refusal_reason(self._pauses, self._node, timezone.now(), needs_gpu=needs_gpu)
        reasons = (
            *filter(None, [paused]),
            *self._cover.list_refusal_reasons(
                requested_node.parts, self._giving_way, pinned=pinned, empty=self._empty
            ),
        )
        if not self._node.preferences:
            return reasons
        executors = frozenset(name for name, _ in requested_node.executors)
        facts = replace(
            self._facts,
            needed=sum_resource_amounts([self._taken, *requested_node.parts]),
            executors=executors,
        )
        return (*reasons, *compare(self._node.preferences, facts, passing=not self._empty))

    def take(self, requested_node: RequestedNode) -> None:
        """Count an ensemble node as taken, for the checks that follow."""
        self._cover.take(requested_node.parts)
        if self._node.preferences:
            self._taken = sum_resource_amounts([self._taken, *requested_node.parts])


@dataclass(frozen=True, slots=True)
class Alternatives:
    """Ensemble nodes that a node bids for although they do not fit beside the others that it bids for.

    `gpu_nodes` is the number of ensemble nodes with GPUs that fit together; None means all.
    """

    names: frozenset[str] = frozenset()
    gpu_nodes: int | None = None


def compute_alternatives(
    node: Node,
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    reasons_by_node: Mapping[str, Sequence[ReasonLine]],
    *,
    owner: Identity,
    ahead: QueueAhead = NOBODY_AHEAD,
) -> Alternatives:
    """Return those ensemble nodes refused in `reasons_by_node` (from `bidding.offers`) that the node could run instead.

    These are the ones that lack only cores, memory, disk, ports or GPUs beside the others. If the ensemble nodes need
    different GPUs, the GPUs have to suffice for all bids together, as do the owner's preferences always. A node that
    reserves resources for its bids (`lock_bids`) offers no alternatives.
    """
    if (
        node.preferences.get("lock_bids")
        or all(reasons_by_node.values())
        or not any(reasons_by_node.values())
    ):
        return Alternatives()
    same_gpus = (
        len(
            {
                _list_requested_gpus(requested_node)
                for requested_node in requested.nodes
                if any(_list_requested_gpus(requested_node))
            }
        )
        == 1
    )
    capacity_checks = CAPACITY_CHECKS | GPU_CHECKS if same_gpus else CAPACITY_CHECKS
    names, lacks_gpus = set(), False
    fitting = CapacityChecker(node, usage, ahead=ahead, claimant=requested.claimant)
    preferences = OwnerPreferences(node, owner, requested)
    for requested_node in requested.for_node(node.pk).nodes:
        if refused := {reason["check"] for reason in reasons_by_node[requested_node.name]}:
            if not refused <= capacity_checks:
                continue
            if preferences.list_refusal_reasons(requested_node) or fitting.list_shortages(
                requested_node.parts,
                requested_node.static_ports,
                requested_node.dynamic_ports,
                own=not owner.is_guest,
                asker=owner,
            ):
                continue
            names.add(requested_node.name)
            lacks_gpus |= bool(refused & GPU_CHECKS)
        preferences.take(requested_node)
        if not same_gpus:
            fitting.deduct_demands([Resources(gpus=part.gpus) for part in requested_node.parts if part.gpus])
    fits = sum(
        1
        for requested_node in requested.nodes
        if not reasons_by_node[requested_node.name] and any(_list_requested_gpus(requested_node))
    )
    return Alternatives(frozenset(names), fits if lacks_gpus else None)


def _list_requested_gpus(requested_node: RequestedNode) -> tuple[Any, ...]:
    return tuple(part.gpus for part in requested_node.parts)
