"""Put services on ensemble nodes. A project is one node, unless its author says otherwise with `x-dms`."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Final

from capabilities.rules.product import DMS
from deployments.spec.ensemble.members.lifetime import Timing
from deployments.spec.ensemble.members.nodes import REDEPLOY, RESTORE
from deployments.spec.ensemble.members.root_members import ContractSpec
from deployments.spec.ensemble.model import EGRESS, NO_EGRESS, PUBLIC_EGRESS, SLEEP_AFTER, AutoscaleSpec
from deployments.spec.ensemble.names import NODE_NAME
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.gpu_shorthand import parse_gpus
from deployments.spec.ensemble.text.shorthand import Unclear
from deployments.spec.ensemble.text.tree import Mapping as Map
from deployments.spec.ensemble.text.tree import Scalar
from deployments.spec.ensemble.workload.options import SHARED_NETWORK
from deployments.spec.formats.entries import PATH_MAX
from deployments.spec.translate.naming import Names
from deployments.spec.translate.notes import OWN, Notes, Section
from deployments.spec.translate.storage.files import Carried
from deployments.spec.translate.storage.mounts import Sources
from deployments.spec.translate.storage.relative import is_file
from deployments.spec.translate.storage.rows import read_row

NODE: Final = "node1"
SAME_NODE: Final = f"give both the same `{OWN}: {{node: NAME}}`, or none"
RECOVERY: Final = "failure_recovery"
_OF_SERVICE: Final = frozenset(
    {"node", "peer", "location", "spread", "group", "backup", "autoscale", "drain_period", "gpus", RECOVERY}
)
_TIMING: Final = (*Timing.members(), SLEEP_AFTER)
_OF_LOCATION: Final = frozenset({"continent", "country", "city"})


@dataclass(frozen=True, slots=True)
class PlacementWish:
    """The `x-dms` of a service. `wishes` has `peer`, `location` and `failure_recovery` for its ensemble node."""

    node: str = ""
    wishes: Mapping[str, object] = field(default_factory=dict)
    spread: bool = False
    group: bool = False
    backup: Mapping[str, object] = field(default_factory=dict)
    autoscale: Mapping[str, int | str] = field(default_factory=dict)
    drain_period: str = ""
    gpus: list[dict[str, str]] | None = None


@dataclass(frozen=True, slots=True)
class Whole:
    """The `x-dms` of a project: whether it is spread over machines, and further members of its ensemble."""

    spread: bool = False
    egress: str = ""
    timing: Mapping[str, str] = field(default_factory=dict)
    contracts: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def read_whole(top: Section) -> Whole:
    """Return what a project says about all its services."""
    own = top.part(OWN)
    if own is None:
        return Whole()
    timing = {key: text for key in _TIMING if (text := own.text(key))}
    found = Whole(_switch(own, "spread"), own.text(EGRESS), timing, _contracts(own))
    if found.egress not in ("", NO_EGRESS, PUBLIC_EGRESS):
        said = f"{found.egress[:40]!r} is no egress"
        own.notes.refuse(
            own.at(EGRESS), own.mark(EGRESS), said, f"write {NO_EGRESS} or {PUBLIC_EGRESS}, or leave it out"
        )
    for key in own.node.items.keys() & _OF_SERVICE - {"spread"}:
        own.take(key)
        own.notes.refuse(own.at(key), own.mark(key), f"only a service has `{key}`", f"move it to its `{OWN}`")
    own.rest(known=_OF_SERVICE | {EGRESS, "contracts", *_TIMING})
    return found


def _contracts(own: Section) -> dict[str, dict[str, str]]:
    found, named = {}, own.part("contracts")
    for name in named.node.items if named else ():
        if named and (contract := named.part(name)):
            found[name] = {key: text for key in ContractSpec.members() if (text := contract.text(key))}
            contract.rest(known=frozenset(ContractSpec.members()))
    return found


def read_place(service: Section) -> PlacementWish:
    """Return what a service says about its place."""
    own = service.part(OWN)
    if own is None:
        return PlacementWish()
    name = own.text("node")
    if name and not NODE_NAME.fullmatch(name):
        hint = "1 to 63 letters, digits, and inner - and _"
        own.notes.refuse(own.at("node"), own.mark("node"), f"{name[:60]!r} is no name of a node", hint)
    if own.take(EGRESS) is not None:
        hint = f"move it to the `{OWN}` at the top, or put the service into an internal network"
        own.notes.refuse(own.at(EGRESS), own.mark(EGRESS), f"only the whole project has `{EGRESS}`", hint)
    for key in _TIMING:
        if own.take(key) is not None:
            hint = f"move it to the `{OWN}` at the top; {DMS} run --service NAME --schedule runs one service"
            own.notes.refuse(own.at(key), own.mark(key), f"only the whole project has `{key}`", hint)
    wishes = {"peer": own.text("peer"), "location": _location(own), RECOVERY: _recovery(own)}
    given = {key: value for key, value in wishes.items() if value}
    found = PlacementWish(
        name,
        given,
        _switch(own, "spread"),
        _switch(own, "group"),
        _backup(own),
        _autoscale(own),
        own.text("drain_period"),
        _read_gpus(own),
    )
    own.rest(known=_OF_SERVICE)
    return found


def _read_gpus(own: Section) -> list[dict[str, str]] | None:
    if not (text := own.text("gpus")):
        return None
    try:
        return parse_gpus(text)
    except Unclear as fault:
        own.notes.refuse(own.at("gpus"), own.mark("gpus"), str(fault), "or leave it out")
        return None


def _switch(own: Section, key: str) -> bool:
    text = own.text(key)
    if not own.true(key) and text.lower() not in ("", "false", "no", "off", "0"):
        own.notes.refuse(own.at(key), own.mark(key), f"{text[:40]!r} is no switch", "write true or false")
    return own.true(key)


def _recovery(own: Section) -> str:
    word = own.text(RECOVERY)
    if word in ("", REDEPLOY, RESTORE):
        return word
    hint = f"write {RESTORE} to start elsewhere from the backups of its volumes, or {REDEPLOY} to start without them"
    own.notes.refuse(own.at(RECOVERY), own.mark(RECOVERY), f"{word[:40]!r} is no {RECOVERY}", hint)
    return ""


def _autoscale(own: Section) -> dict[str, int | str]:
    autoscale = own.part("autoscale")
    if autoscale is None:
        return {}
    texts = {key: text for key in AutoscaleSpec.members() if (text := autoscale.text(key))}
    autoscale.rest(known=frozenset(AutoscaleSpec.members()))
    return {key: int(text) if text.isdecimal() and len(text) < 10 else text for key, text in texts.items()}


def _backup(own: Section) -> dict[str, object]:
    """Return the member `backup` of an allocation. A command that is one text runs in a shell."""
    backup = own.part("backup")
    if backup is None:
        return {}
    command = backup.texts("command")
    found = {
        "command": ["/bin/sh", "-c", *command] if isinstance(backup.take("command"), Scalar) else command,
        "timeout": backup.text("timeout"),
        "pause": _switch(backup, "pause"),
        "leave_out": backup.texts("leave_out"),
    }
    backup.rest(known=frozenset(found))
    return {key: value for key, value in found.items() if value}


def _location(own: Section) -> dict[str, list[dict[str, str]]]:
    location = own.part("location")
    if location is None:
        return {}
    found: dict[str, list[dict[str, str]]] = {}
    for key in ("accept", "reject"):
        for path, row in location.rows(key):
            if not isinstance(row, Map):
                own.notes.refuse(
                    path, row.mark, "a location is a map", "write `- {continent: EU, country: DE}`"
                )
                continue
            one = Section(own.notes, path, row)
            found.setdefault(key, []).append(
                {name: one.text(name) for name in row.items if name in _OF_LOCATION}
            )
            one.rest(known=_OF_LOCATION)
    location.rest(known=frozenset({"accept", "reject"}))
    return found


def places_of(
    services: Mapping[str, Map], sources: Sources, carried: Carried, *, spread: bool
) -> dict[str, PlacementWish]:
    """Return the place of each service, with the name of its node. Profiles change no service's node."""
    # The faults are noted when the service is read.
    parts = {name: Section(Notes(), join("services", name), node) for name, node in services.items()}
    places = {name: read_place(part) for name, part in parts.items()}
    ties = _ties(parts, sources, carried) if spread else iter(())
    names = Names(Notes())
    for name in sorted({NODE, *(place.node for place in places.values())} - {""}):
        names.take(name, "", Mark())
    for together in _joined(sorted(services), ties):
        node = next((places[name].node for name in together if places[name].node), "")
        if not node:
            own = spread or places[together[0]].wishes.keys() - {RECOVERY}
            node = names.take(together[0], "", Mark()) if own else NODE
        places |= {name: replace(places[name], node=places[name].node or node) for name in together}
    return places


def _joined(names: Sequence[str], ties: Iterator[tuple[str, str]]) -> list[list[str]]:
    """Return the sets of names that the ties hold together, each in the order of `names`."""
    leaders = {name: name for name in names}

    def leader(name: str) -> str:
        while leaders[name] != name:
            leaders[name] = leaders[leaders[name]]
            name = leaders[name]
        return name

    for one, other in ties:
        leaders[leader(one)] = leader(other)
    found: dict[str, list[str]] = {}
    for name in names:
        found.setdefault(leader(name), []).append(name)
    return list(found.values())


def _ties(parts: Mapping[str, Section], sources: Sources, carried: Carried) -> Iterator[tuple[str, str]]:
    """Yield the pairs of services that need one machine: they share a network, a volume or a written folder.

    A link under another name ties them, too, because only the engine of the linking container knows that name.
    """
    called = {part.text("container_name"): name for name, part in parts.items()}
    volumes: dict[str, str] = {}
    folders: list[tuple[str, str, bool]] = []
    for name, part in parts.items():
        mode = part.text("network_mode")
        if mode.startswith((SHARED_NETWORK, "container:")):
            other = mode.partition(":")[2]
            other = other if mode.startswith(SHARED_NETWORK) else called.get(other, other)
            yield name, other if other in parts else name
        for other, _, alias in (link.partition(":") for link in part.texts("links")):
            if other in parts and alias not in ("", other):
                yield name, other
        for path, item in part.rows("volumes"):
            row = read_row(part.notes, path, item)
            if row is None or not row.source:
                continue
            if row.kind == "volume":
                yield name, volumes.setdefault(sources.declared.get(row.source) or row.source, name)
            elif row.kind == "bind" and not (row.is_relative and is_file(row, carried)):
                folders.append((name, row.source, not row.read_only))
    yield from _sharing(folders, carried.real)


def _sharing(
    folders: Sequence[tuple[str, str, bool]], real: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield the pairs of services of which one writes to a folder that the other sees, in whole or in part."""
    mounts = [
        (
            name,
            PurePosixPath(posixpath.normpath(source if source[0] == "/" else real(source))[:PATH_MAX]),
            writes,
        )
        for name, source, writes in folders
    ]
    writers = {place: name for name, place, writes in mounts if writes}
    around = {up: name for place, name in writers.items() for up in place.parents}
    readers = {place: name for name, place, _ in mounts if place in around}
    for name, place, writes in mounts:
        for up in (place, *place.parents):
            if other := writers.get(up) or (up in readers and (writes or up == place) and readers[up]):
                yield name, other
