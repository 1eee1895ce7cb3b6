"""The difference between two versions: what stays, changes, comes and goes, and where there will be a gap."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import START_FIRST, AllocationType, Ensemble, UpdateSpec
from deployments.ensemble.workload.build import BUILD
from deployments.rules.images import PULLED
from deployments.rules.versions import DesiredAllocation, build_desired_allocations
from deployments.updates.rules.fields import Member, diff_fields
from node.machines.rules.binding import format_port_binding


class Fate(StrEnum):
    """The effect of a version on an allocation. One that stays keeps its instance, whatever fields it gets."""

    STAYS = "stays"
    CHANGES = "changes"
    COMES = "comes"
    GOES = "goes"


@dataclass(frozen=True, slots=True)
class Item:
    """One allocation of either version.

    `causes` are changes that no field shows. `gap` says why it is down for a moment, and `hint` how to avoid that.
    """

    name: str
    fate: Fate
    members: tuple[Member, ...] = ()
    causes: tuple[str, ...] = ()
    gap: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Difference:
    """All allocations of two versions, and the differing fields that belong to none."""

    allocations: tuple[Item, ...] = ()
    others: tuple[Member, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.others or self.touched)

    @property
    def touched(self) -> list[Item]:
        """The allocations that differ in any way."""
        return [
            allocation
            for allocation in self.allocations
            if allocation.fate is not Fate.STAYS or allocation.members
        ]

    @property
    def starting(self) -> list[str]:
        """The names of the allocations that get a new instance."""
        return [
            allocation.name
            for allocation in self.allocations
            if allocation.fate in (Fate.CHANGES, Fate.COMES)
        ]

    @property
    def words(self) -> str:
        """The names of what differs, without values."""
        parts = [
            f"{allocation.name} ({', '.join(field.path for field in allocation.members[:5]) or allocation.fate})"
            for allocation in self.touched
        ]
        return ", ".join([*parts, *(field.path for field in self.others)][:20])


def diff_ensembles(
    before: Ensemble,
    after: Ensemble,
    *,
    causes: Mapping[str, Sequence[str]] | None = None,
    values: bool = True,
) -> Difference:
    """Return how two ensembles differ. Without `values` it names only the members."""
    old, new = build_desired_allocations(before), build_desired_allocations(after)

    def diff_allocation(name: str) -> Item:
        if name not in old or name not in new:
            return Item(name, Fate.COMES if name in new else Fate.GOES)
        changed_fields = diff_fields(
            _extract_allocation_fields(before, old[name]),
            _extract_allocation_fields(after, new[name]),
            values=values,
        )
        fields = tuple(field for field in changed_fields if field.path != f"{BUILD}.args.{PULLED}")
        if old[name].hash == new[name].hash:
            return Item(name, Fate.STAYS, fields)
        known_causes = tuple((causes or {}).get(name, ()))
        if before.egress != after.egress:
            known_causes += ("the deployment's egress differs",)
        return Item(
            name,
            Fate.CHANGES,
            fields,
            known_causes if known_causes or fields else (_describe_hidden_change(new[name]),),
        )

    return Difference(
        tuple(map(diff_allocation, new | old)),
        diff_fields(_extract_ensemble_fields(before), _extract_ensemble_fields(after), values=values),
    )


def mark_outdated_allocations(diff: Difference, names: Collection[str]) -> Difference:
    """Return a difference in which the allocations change that an update under way has not reached."""
    items = (
        replace(allocation, fate=Fate.CHANGES, causes=("it still runs an earlier version",))
        if allocation.fate is Fate.STAYS and allocation.name in names
        else allocation
        for allocation in diff.allocations
    )
    return replace(diff, allocations=tuple(items))


def add_downtime_reasons(diff: Difference, after: Ensemble, node_reasons: Mapping[str, str]) -> Difference:
    """Return a difference with the gaps of a running deployment. `node_reasons` has those that only its nodes know."""
    wanted = build_desired_allocations(after)

    def add_gap(allocation: Item) -> Item:
        if (
            allocation.fate not in (Fate.CHANGES, Fate.STAYS)
            or wanted[allocation.name].spec.type == AllocationType.TASK
        ):
            return allocation
        if allocation.fate is Fate.CHANGES and (gap := wanted[allocation.name].gap()):
            return replace(allocation, gap=gap, hint=_suggest_start_first(wanted[allocation.name]))
        return replace(allocation, gap=node_reasons.get(allocation.name, ""))

    return replace(diff, allocations=tuple(map(add_gap, diff.allocations)))


def _suggest_start_first(wanted: DesiredAllocation) -> str:
    """Return the advice to start first, if only a port causes the gap. Two writers could destroy a database."""
    first = replace(wanted, spec=replace(wanted.spec, update=UpdateSpec(order=START_FIRST)))
    if wanted.resolve_update_policy().order or first.gap() or replace(wanted, public=False).gap():
        return ""
    return f"`order: {START_FIRST}` avoids it"


def _describe_hidden_change(wanted: DesiredAllocation) -> str:
    """Return why an allocation changes whose members are the same."""
    if other := wanted.spec.network_owner:
        return f"it shares the network of {other}, or its content differs"
    return "its image, its files or a secret differ"


def _extract_allocation_fields(ensemble: Ensemble, wanted: DesiredAllocation) -> dict[str, Any]:
    """Return all that a version says about one allocation, under short names."""
    spec, node = wanted.spec, ensemble.nodes[wanted.node]
    document = spec.document()
    del document["execution"]
    for inner in ("revision", "copy_of"):
        document.pop(inner, None)
    ports = [
        f"{format_port_binding(port.address, port.public)}:{port.private}/{port.protocol}"
        for port in node.ports_by_allocation.get(spec.name, ())
    ]
    return {
        **spec.workload.document(),
        **document,
        "node": node.name,
        "peer": node.peer or None,
        "location": node.document().get("location"),
        "ports": ports,
        "scripts": {name: ensemble.scripts[name].hex() for name in spec.provision},
    }


def _extract_ensemble_fields(ensemble: Ensemble) -> dict[str, Any]:
    """Return the members that no instance depends on."""
    document: dict[str, Any] = serialize_ensemble(ensemble)["V1"]
    # Allocations show the comings and goings of their nodes.
    nodes = {
        name: {
            "redundancy": node.redundancy or None,
            "failure_recovery": None if node.failure_recovery == "stay_down" else node.failure_recovery,
        }
        for name, node in ensemble.nodes.items()
    }
    return document | {"allocations": None, "scripts": None, "nodes": nodes}
