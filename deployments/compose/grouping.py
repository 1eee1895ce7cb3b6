"""Put services on ensemble nodes. A project is one node, unless its author says otherwise with `x-dms`."""

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Final

from capabilities.rules.product import DMS
from deployments.compose.naming import AllocationNamer
from deployments.compose.notes import EXTENSION_KEY, ComposeSection, TranslationNotes
from deployments.compose.storage.files import LocalFiles
from deployments.compose.storage.mount_syntax import read_compose_mount
from deployments.compose.storage.mounts import VolumeSources
from deployments.compose.storage.relative_mounts import is_file_mount
from deployments.ensemble.fields.lifetime import Timing
from deployments.ensemble.fields.nodes import REDEPLOY, RESTORE
from deployments.ensemble.fields.root_fields import ContractSpec
from deployments.ensemble.model import EGRESS, NO_EGRESS, PUBLIC_EGRESS, SLEEP_AFTER, AutoscaleSpec
from deployments.ensemble.names import NODE_NAME
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.shorthand import ShorthandError, parse_gpus
from deployments.ensemble.text.tree import Mapping as Map
from deployments.ensemble.text.tree import Scalar
from deployments.ensemble.workload.options import SHARED_NETWORK
from deployments.formats.entries import PATH_MAX

NODE: Final = "node1"
SAME_NODE: Final = f"give both the same `{EXTENSION_KEY}: {{node: NAME}}`, or none"
RECOVERY: Final = "failure_recovery"
_SERVICE_FIELDS: Final = frozenset(
    {
        "node",
        "peer",
        "location",
        "spread",
        "group",
        "backup",
        "autoscale",
        "drain_period",
        "gpus",
        "results",
        RECOVERY,
    }
)
_TIMING: Final = (*Timing.get_declared_fields(), SLEEP_AFTER)
_LOCATION_FIELDS: Final = frozenset({"continent", "country", "city"})


@dataclass(frozen=True, slots=True)
class ServiceExtension:
    """The `x-dms` of a service. `wishes` has `peer`, `location` and `failure_recovery` for its ensemble node."""

    node: str = ""
    wishes: Mapping[str, object] = field(default_factory=dict)
    spread: bool = False
    group: bool = False
    backup: Mapping[str, object] = field(default_factory=dict)
    autoscale: Mapping[str, int | str] = field(default_factory=dict)
    drain_period: str = ""
    gpus: list[dict[str, str]] | None = None
    results: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ProjectExtension:
    """The `x-dms` of a project: whether it is spread over machines, and further members of its ensemble."""

    spread: bool = False
    egress: str = ""
    timing: Mapping[str, str] = field(default_factory=dict)
    contracts: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def read_project_extension(top: ComposeSection) -> ProjectExtension:
    """Return what a project says about all its services."""
    own = top.read_section(EXTENSION_KEY)
    if own is None:
        return ProjectExtension()
    timing = {key: text for key in _TIMING if (text := own.read_text(key))}
    extension = ProjectExtension(
        _read_switch(own, "spread"), own.read_text(EGRESS), timing, _read_contracts(own)
    )
    if extension.egress not in ("", NO_EGRESS, PUBLIC_EGRESS):
        message = f"{extension.egress[:40]!r} is no egress"
        own.notes.record_error(
            own.format_path(EGRESS),
            own.locate_key(EGRESS),
            message,
            f"write {NO_EGRESS} or {PUBLIC_EGRESS}, or leave it out",
        )
    for key in own.node.items.keys() & _SERVICE_FIELDS - {"spread"}:
        own.take(key)
        own.notes.record_error(
            own.format_path(key),
            own.locate_key(key),
            f"only a service has `{key}`",
            f"move it to its `{EXTENSION_KEY}`",
        )
    own.report_unread_fields(known_fields=_SERVICE_FIELDS | {EGRESS, "contracts", *_TIMING})
    return extension


def _read_contracts(own: ComposeSection) -> dict[str, dict[str, str]]:
    contracts, section = {}, own.read_section("contracts")
    for name in section.node.items if section else ():
        if section and (contract := section.read_section(name)):
            contracts[name] = {
                key: text for key in ContractSpec.get_declared_fields() if (text := contract.read_text(key))
            }
            contract.report_unread_fields(known_fields=frozenset(ContractSpec.get_declared_fields()))
    return contracts


def read_service_extension(service: ComposeSection) -> ServiceExtension:
    """Return what a service says about its place."""
    own = service.read_section(EXTENSION_KEY)
    if own is None:
        return ServiceExtension()
    name = own.read_text("node")
    if name and not NODE_NAME.fullmatch(name):
        hint = "1 to 63 letters, digits, and inner - and _"
        own.notes.record_error(
            own.format_path("node"), own.locate_key("node"), f"{name[:60]!r} is no name of a node", hint
        )
    if own.take(EGRESS) is not None:
        hint = f"move it to the `{EXTENSION_KEY}` at the top, or put the service into an internal network"
        own.notes.record_error(
            own.format_path(EGRESS), own.locate_key(EGRESS), f"only the whole project has `{EGRESS}`", hint
        )
    for key in _TIMING:
        if own.take(key) is not None:
            hint = f"move it to the `{EXTENSION_KEY}` at the top; {DMS} run --service NAME --schedule runs one service"
            own.notes.record_error(
                own.format_path(key), own.locate_key(key), f"only the whole project has `{key}`", hint
            )
    node_settings = {
        "peer": own.read_text("peer"),
        "location": _read_location(own),
        RECOVERY: _read_recovery(own),
    }
    nonempty_settings = {key: value for key, value in node_settings.items() if value}
    extension = ServiceExtension(
        name,
        nonempty_settings,
        _read_switch(own, "spread"),
        _read_switch(own, "group"),
        _read_backup(own),
        _read_autoscale(own),
        own.read_text("drain_period"),
        _read_gpus(own),
        tuple(own.read_texts("results")),
    )
    own.report_unread_fields(known_fields=_SERVICE_FIELDS)
    return extension


def _read_gpus(own: ComposeSection) -> list[dict[str, str]] | None:
    if not (text := own.read_text("gpus")):
        return None
    try:
        return parse_gpus(text)
    except ShorthandError as error:
        own.notes.record_error(own.format_path("gpus"), own.locate_key("gpus"), str(error), "or leave it out")
        return None


def _read_switch(own: ComposeSection, key: str) -> bool:
    text = own.read_text(key)
    if not own.read_flag(key) and text.lower() not in ("", "false", "no", "off", "0"):
        own.notes.record_error(
            own.format_path(key), own.locate_key(key), f"{text[:40]!r} is no switch", "write true or false"
        )
    return own.read_flag(key)


def _read_recovery(own: ComposeSection) -> str:
    word = own.read_text(RECOVERY)
    if word in ("", REDEPLOY, RESTORE):
        return word
    hint = f"write {RESTORE} to start elsewhere from the backups of its volumes, or {REDEPLOY} to start without them"
    own.notes.record_error(
        own.format_path(RECOVERY), own.locate_key(RECOVERY), f"{word[:40]!r} is no {RECOVERY}", hint
    )
    return ""


def _read_autoscale(own: ComposeSection) -> dict[str, int | str]:
    autoscale = own.read_section("autoscale")
    if autoscale is None:
        return {}
    texts = {key: text for key in AutoscaleSpec.get_declared_fields() if (text := autoscale.read_text(key))}
    autoscale.report_unread_fields(known_fields=frozenset(AutoscaleSpec.get_declared_fields()))
    return {key: int(text) if text.isdecimal() and len(text) < 10 else text for key, text in texts.items()}


def _read_backup(own: ComposeSection) -> dict[str, object]:
    """Return the member `backup` of an allocation. A command that is one text runs in a shell."""
    backup = own.read_section("backup")
    if backup is None:
        return {}
    command = backup.read_texts("command")
    fields = {
        "command": ["/bin/sh", "-c", *command] if isinstance(backup.take("command"), Scalar) else command,
        "timeout": backup.read_text("timeout"),
        "pause": _read_switch(backup, "pause"),
        "leave_out": backup.read_texts("leave_out"),
    }
    backup.report_unread_fields(known_fields=frozenset(fields))
    # A `pause` that is off stays, because a database without any `backup` is paused.
    return {key: value for key, value in fields.items() if value or key == "pause"}


def _read_location(own: ComposeSection) -> dict[str, list[dict[str, str]]]:
    location = own.read_section("location")
    if location is None:
        return {}
    rules: dict[str, list[dict[str, str]]] = {}
    for key in ("accept", "reject"):
        for path, row in location.read_list(key):
            if not isinstance(row, Map):
                own.notes.record_error(
                    path, row.mark, "a location is a map", "write `- {continent: EU, country: DE}`"
                )
                continue
            rule = ComposeSection(own.notes, path, row)
            rules.setdefault(key, []).append(
                {name: rule.read_text(name) for name in row.items if name in _LOCATION_FIELDS}
            )
            rule.report_unread_fields(known_fields=_LOCATION_FIELDS)
    location.report_unread_fields(known_fields=frozenset({"accept", "reject"}))
    return rules


def assign_services_to_nodes(
    services: Mapping[str, Map], sources: VolumeSources, local_files: LocalFiles, *, spread: bool
) -> dict[str, ServiceExtension]:
    """Return the place of each service, with the name of its node. Profiles change no service's node."""
    # The faults are noted when the service is read.
    parts = {
        name: ComposeSection(TranslationNotes(), join_field_path("services", name), node)
        for name, node in services.items()
    }
    places = {name: read_service_extension(part) for name, part in parts.items()}
    ties = _iter_colocated_pairs(parts, sources, local_files) if spread else iter(())
    names = AllocationNamer(TranslationNotes())
    for name in sorted({NODE, *(place.node for place in places.values())} - {""}):
        names.claim_name(name, "", SourcePosition())
    for together in _group_connected(sorted(services), ties):
        node = next((places[name].node for name in together if places[name].node), "")
        if not node:
            own = spread or places[together[0]].wishes.keys() - {RECOVERY}
            node = names.claim_name(together[0], "", SourcePosition()) if own else NODE
        places |= {name: replace(places[name], node=places[name].node or node) for name in together}
    return places


def _group_connected(names: Sequence[str], ties: Iterator[tuple[str, str]]) -> list[list[str]]:
    """Return the sets of names that the ties hold together, each in the order of `names`."""
    leaders = {name: name for name in names}

    def leader(name: str) -> str:
        while leaders[name] != name:
            leaders[name] = leaders[leaders[name]]
            name = leaders[name]
        return name

    for first, other in ties:
        leaders[leader(first)] = leader(other)
    groups: dict[str, list[str]] = {}
    for name in names:
        groups.setdefault(leader(name), []).append(name)
    return list(groups.values())


def _iter_colocated_pairs(
    parts: Mapping[str, ComposeSection], sources: VolumeSources, local_files: LocalFiles
) -> Iterator[tuple[str, str]]:
    """Yield the pairs of services that need one machine: they share a network, a volume or a written folder.

    A link under another name ties them, too, because only the engine of the linking container knows that name.
    """
    by_container_name = {part.read_text("container_name"): name for name, part in parts.items()}
    volumes: dict[str, str] = {}
    folders: list[tuple[str, str, bool]] = []
    for name, part in parts.items():
        mode = part.read_text("network_mode")
        if mode.startswith((SHARED_NETWORK, "container:")):
            other = mode.partition(":")[2]
            other = other if mode.startswith(SHARED_NETWORK) else by_container_name.get(other, other)
            yield name, other if other in parts else name
        for other, _, alias in (link.partition(":") for link in part.read_texts("links")):
            if other in parts and alias not in ("", other):
                yield name, other
        for path, item in part.read_list("volumes"):
            row = read_compose_mount(part.notes, path, item)
            if row is None or not row.source:
                continue
            if row.kind == "volume":
                yield name, volumes.setdefault(sources.declared.get(row.source) or row.source, name)
            elif row.kind == "bind" and not (row.is_relative and is_file_mount(row, local_files)):
                folders.append((name, row.source, not row.read_only))
    yield from _iter_folder_sharing_pairs(folders, local_files.resolve_path)


def _iter_folder_sharing_pairs(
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
