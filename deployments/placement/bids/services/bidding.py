"""The decision of each of this site's nodes: bid for an ensemble node, or refuse it with every reason.

Bids, plans and the queue all use `offers`, so they cannot disagree. A node checks the ensemble nodes in order and
counts those that it bids for, so all of them fit on it together.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from deployments.placement.bids.rules.request import (
    Requested,
    RequestedNode,
    derive_bid_resources,
    needed,
    needed_by_node,
)
from deployments.placement.bids.services.preferences import OwnerPreferences
from deployments.rules.confinement import lacking
from deployments.rules.demand import Demand
from deployments.rules.reasons import PASSING, VOLUME_HERE, Line, line
from deployments.rules.runtime import lasts_s
from deployments.spec.ensemble.effects import UNMOUNTED
from deployments.spec.ensemble.model import EGRESS, Ensemble
from deployments.spec.ensemble.workload.machine import ALONE, KVM, UEFI
from deployments.spec.ensemble.workload.options import architecture_of
from node.allowance.services import build_allowance_hint, load_allowance_names
from node.capability.rules.location import normalize_continent
from node.capability.services import describe_location_source, place_of
from node.firewall.decline_reasons import list_firewall_decline_reasons
from node.machine.rules.engines import ENGINE_LIMITATIONS
from node.machine.rules.hardware import UsageDocument
from node.machine.services.capacity import CapacityChecker
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node

__all__ = ["demand_of", "location_reasons", "needed", "needed_by_node", "offers"]


def demand_of(ensemble: Ensemble) -> Demand:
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
        frozenset(item.executor for item in ensemble.allocations.values()),
        lasts_s(ensemble),
        tuple(
            one
            for spec in ensemble.nodes.values()
            if spec.redundancy
            for one in [needed_by_node(spec, ensemble)] * spec.redundancy
        ),
    )


def offers(
    node: Node,
    requested: Requested,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    ahead: QueueAhead = NOBODY_AHEAD,
    empty: bool = False,
    fitting: CapacityChecker | None = None,
) -> dict[str, list[Line]]:
    """Return for each ensemble node every reason why this node cannot run it; without a reason, the node bids.

    `usage`, `ahead` and `empty` are those of `CapacityChecker`; `fitting` is an unused one of this node, if the caller has one.
    A reason is marked as passing if an empty node would not give it.
    """
    fitting = fitting or CapacityChecker(node, usage, ahead=ahead, empty=empty, claimant=requested.claimant)
    found = _offers(node, requested, fitting, owner=owner, empty=empty)
    if any(found.values()) and not empty:
        lasting = _offers(node, requested, CapacityChecker(node, empty=True), owner=owner, empty=True)
        for name, lines in found.items():
            stays = {(one["check"], one["path"]) for one in lasting[name]}
            for one in lines:
                one["passing"] = "" if (one["check"], one["path"]) in stays else PASSING
    return found


def _offers(
    node: Node,
    requested: Requested,
    fitting: CapacityChecker,
    *,
    owner: Identity,
    empty: bool,
) -> dict[str, list[Line]]:
    preferences = OwnerPreferences(node, owner, requested, empty=empty)
    found = {}
    for asked in requested.on(node.pk).nodes:
        reasons = _refusals(node, asked, requested.excluded, owner)
        reasons += preferences.reasons(asked)
        reasons += fitting.list_shortages(
            asked.parts, asked.static_ports, asked.dynamic_ports, own=asked.own, asker=owner
        )
        if (
            asked.volume_reason
            and asked.peer == node.peer_id
            and {one.check for one in reasons} - {"executor"}
        ):
            reasons += (replace(asked.volume_reason, check=VOLUME_HERE),)
        found[asked.name] = [line(item, subject=asked.name, peer=node.name) for item in reasons]
        if not reasons:
            fitting.deduct_demands(asked.parts, asked.static_ports, asked.dynamic_ports)
            preferences.take(asked)
    return found


def _refusals(
    node: Node, asked: RequestedNode, excluded: frozenset[str], owner: Identity
) -> tuple[Reason, ...]:
    reasons: list[Reason] = []
    if node.peer_id in excluded:
        reasons.append(
            Reason(
                "exclusion",
                "the ensemble excludes this peer",
                f"nodes.{asked.name}",
                needed="a peer that is not excluded",
                available=node.peer_id,
                hint="leave it out of exclude_peers",
            )
        )
    if asked.volume_reason and asked.peer != node.peer_id:
        reasons.append(asked.volume_reason)
    elif asked.peer and asked.peer != node.peer_id:
        reasons.append(
            Reason(
                "peer",
                "the ensemble pins it to another peer",
                f"nodes.{asked.name}.peer",
                needed=asked.peer,
                available=node.peer_id,
                hint="remove `peer`, or give the peer id of a node that is connected",
            )
        )
    if unfit := asked.unfit.get(node.peer_id):
        reasons.append(unfit)
    if not asked.peer or asked.volume_reason:
        reasons += location_reasons(node, asked.name, asked.location)
    if asked.allowances:
        reasons += lacking(
            asked.allowances, load_allowance_names(node, owner), build_allowance_hint(node, owner)
        )
    reasons += list_firewall_decline_reasons(
        node, owner, asked.executors, sealed=EGRESS in asked.later_features
    )
    for kind, path in asked.unmounted:
        why, instead = UNMOUNTED[kind]
        reasons.append(Reason("volume", why, path, needed=kind, available="local", hint=instead))
    for executor, path in asked.executors:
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
        elif executor == "process" and state.get("unlimited") and owner.kind == Identity.Kind.PEER:
            message = "this node runs sandboxes only for its own site"
            hint = f"{DMS} doctor on {node.name} tells its owner why"
            reasons.append(Reason("executor", message, path, needed=executor, hint=hint))
    for ability, path in asked.abilities:
        if ability in node.executors.get("docker", {}).get("cannot", ()):
            lack = ENGINE_LIMITATIONS[ability]
            reasons.append(Reason("engine", lack.what, path, needed=ability, hint=lack.hint))
    return (*reasons, *_platforms(node, asked))


def _platforms(node: Node, asked: RequestedNode) -> Iterator[Reason]:
    """Yield a reason for each platform whose images the kernel of this node cannot run, and for what guests lack."""
    known = node.executors.get("docker", {}).get("platforms")
    guests = node.executors.get("vm", {})
    ports = asked.static_ports or asked.dynamic_ports
    for executor, path in asked.executors if ports and ALONE in (guests.get("platforms") or ()) else ():
        if executor == "vm":
            yield Reason(
                "port",
                "virtual machines have no network on this node, because Docker is missing there",
                path,
                hint="leave the ports out, or install Docker on the node",
            )
    for platform, path in asked.platforms:
        if platform == KVM and guests.get("available") and KVM not in (guests.get("platforms") or ()):
            yield Reason(
                KVM,
                "this machine emulates the processor of virtual machines, which is many times slower",
                path,
                needed="KVM",
                available="an emulated processor",
                hint="leave `kvm` out, or deploy to a node whose page says that it has KVM",
            )
        if platform == UEFI and guests.get("available") and UEFI not in (guests.get("platforms") or ()):
            hint = "install it there (Debian, Ubuntu: apt install ovmf), and restart the node"
            yield Reason(UEFI, "this machine has no UEFI firmware for virtual machines", path, hint=hint)
    for platform, path in asked.platforms if known else ():
        if (architecture := architecture_of(platform)) and architecture not in known:
            yield Reason(
                "platform",
                f"this machine does not run images for {platform}",
                path,
                needed=platform,
                available=", ".join(f"linux/{name}" for name in known),
                hint="name one of its platforms, leave `platform` out, or install an emulator there (qemu-user-static)",
            )


def _place(key: str, value: object) -> str:
    return normalize_continent(str(value)) if key == "continent" else str(value)


def location_reasons(node: Node, name: str, constraint: Mapping[str, Any]) -> Sequence[Reason]:
    """Return why the place of a node does not meet the `location` of the ensemble node `name`."""
    place = place_of(node)

    def satisfies(item: Mapping[str, Any]) -> bool:
        return all(
            str(place.get(key, "")).lower() == _place(key, value).lower()
            for key, value in item.items()
            if value
        )

    here = (
        ", ".join(str(value) for value in place.values() if value)
        or f"unknown: {describe_location_source(node)['detail']}"
    )
    accept, reject = constraint.get("accept") or [], constraint.get("reject") or []
    if accept and not any(satisfies(item) for item in accept):
        return [
            Reason(
                "location",
                "this node is at none of the places that the ensemble accepts",
                f"nodes.{name}.location.accept",
                needed=" or ".join(", ".join(map(str, item.values())) for item in accept),
                available=here,
                hint=f"the node's owner sets its location: {DMS} capability --location",
            )
        ]
    if any(satisfies(item) for item in reject):
        return [
            Reason(
                "location",
                "the ensemble rejects the place of this node",
                f"nodes.{name}.location.reject",
                needed="a place that is not rejected",
                available=here,
                hint="leave this place out of location.reject",
            )
        ]
    return []
