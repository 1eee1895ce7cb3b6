"""The difference between two versions: what stays, changes, comes and goes, and where there will be a gap."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from deployments.lifecycle.change.rules.members import Member, members_between
from deployments.rules.versions import Wanted, outline
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import START_FIRST, AllocationType, Ensemble, UpdateSpec
from deployments.spec.ensemble.workload.build import BUILD
from deployments.storage.image.rules import PULLED
from node.machine.rules.binding import format_port_binding


class Fate(StrEnum):
    """The effect of a version on an allocation. One that stays keeps its instance, whatever members it gets."""

    STAYS = "stays"
    CHANGES = "changes"
    COMES = "comes"
    GOES = "goes"


@dataclass(frozen=True, slots=True)
class Item:
    """One allocation of either version.

    `causes` are changes that no member shows. `gap` says why it is down for a moment, and `hint` how to avoid that.
    """

    name: str
    fate: Fate
    members: tuple[Member, ...] = ()
    causes: tuple[str, ...] = ()
    gap: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Difference:
    """All allocations of two versions, and the differing members that belong to none."""

    allocations: tuple[Item, ...] = ()
    others: tuple[Member, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.others or self.touched)

    @property
    def touched(self) -> list[Item]:
        """The allocations that differ in any way."""
        return [one for one in self.allocations if one.fate is not Fate.STAYS or one.members]

    @property
    def starting(self) -> list[str]:
        """The names of the allocations that get a new instance."""
        return [one.name for one in self.allocations if one.fate in (Fate.CHANGES, Fate.COMES)]

    @property
    def words(self) -> str:
        """The names of what differs, without values."""
        parts = [
            f"{one.name} ({', '.join(member.path for member in one.members[:5]) or one.fate})"
            for one in self.touched
        ]
        return ", ".join([*parts, *(member.path for member in self.others)][:20])


def difference(
    before: Ensemble,
    after: Ensemble,
    *,
    causes: Mapping[str, Sequence[str]] | None = None,
    values: bool = True,
) -> Difference:
    """Return how two ensembles differ. Without `values` it names only the members."""
    old, new = outline(before), outline(after)

    def item(name: str) -> Item:
        if name not in old or name not in new:
            return Item(name, Fate.COMES if name in new else Fate.GOES)
        found = members_between(_own(before, old[name]), _own(after, new[name]), values=values)
        members = tuple(one for one in found if one.path != f"{BUILD}.args.{PULLED}")
        if old[name].hash == new[name].hash:
            return Item(name, Fate.STAYS, members)
        told = tuple((causes or {}).get(name, ()))
        return Item(name, Fate.CHANGES, members, told if told or members else (_unseen(new[name]),))

    return Difference(
        tuple(map(item, new | old)), members_between(_common(before), _common(after), values=values)
    )


def with_unreached(found: Difference, names: Collection[str]) -> Difference:
    """Return a difference in which the allocations change that an update under way has not reached."""
    items = (
        replace(one, fate=Fate.CHANGES, causes=("it still runs an earlier version",))
        if one.fate is Fate.STAYS and one.name in names
        else one
        for one in found.allocations
    )
    return replace(found, allocations=tuple(items))


def with_gaps(found: Difference, after: Ensemble, more: Mapping[str, str]) -> Difference:
    """Return a difference with the gaps of a running deployment. `more` has those that only its nodes know."""
    wanted = outline(after)

    def item(one: Item) -> Item:
        if one.fate not in (Fate.CHANGES, Fate.STAYS) or wanted[one.name].spec.type == AllocationType.TASK:
            return one
        if one.fate is Fate.CHANGES and (gap := wanted[one.name].gap()):
            return replace(one, gap=gap, hint=_hint(wanted[one.name]))
        return replace(one, gap=more.get(one.name, ""))

    return replace(found, allocations=tuple(map(item, found.allocations)))


def _hint(wanted: Wanted) -> str:
    """Return the advice to start first, if only a port causes the gap. Two writers could destroy a database."""
    first = replace(wanted, spec=replace(wanted.spec, update=UpdateSpec(order=START_FIRST)))
    if wanted.policy().order or first.gap() or replace(wanted, public=False).gap():
        return ""
    return f"`order: {START_FIRST}` avoids it"


def _unseen(wanted: Wanted) -> str:
    """Return why an allocation changes whose members are the same."""
    if other := wanted.spec.network_of:
        return f"it shares the network of {other}, or its content differs"
    return "its image, its files or a secret differ"


def _own(ensemble: Ensemble, wanted: Wanted) -> dict[str, Any]:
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


def _common(ensemble: Ensemble) -> dict[str, Any]:
    """Return the members that no instance depends on."""
    document: dict[str, Any] = ensemble_document(ensemble)["V1"]
    # Allocations show the comings and goings of their nodes.
    nodes = {
        name: {
            "redundancy": node.redundancy or None,
            "failure_recovery": None if node.failure_recovery == "stay_down" else node.failure_recovery,
        }
        for name, node in ensemble.nodes.items()
    }
    return document | {"allocations": None, "scripts": None, "nodes": nodes}
