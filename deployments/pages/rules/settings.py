"""The settings of each service that a form shows, read from an ensemble's text and written to it."""

import json
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.replica_expansion import group_by_service
from deployments.ensemble.text.editing import (
    KeyPath,
    dump_yaml_safe_json,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.ensemble.text.shorthand import (
    ShorthandError,
    parse_port_shorthand,
    parse_volume_shorthand,
)
from node.machines.rules.executors import get_abilities
from node.machines.rules.quantities import format_byte_size

SERVICES_MAX: Final = 50
_SIZES: Final = {"cores": ("cpu", "cores"), "ram": ("ram", "size"), "disk": ("disk", "size")}


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    """The values of one service as a form shows them. It cannot change those that are `fixed`."""

    service: str
    values: Mapping[str, str]
    fixed: frozenset[str]


def read_service_settings(text: str) -> list[ServiceSettings]:
    """Return the settings of the services; none if the text is no valid ensemble, or has too many."""
    ensemble = parse_ensemble(text, stored=True).ensemble
    data = parse_literal_yaml(text)
    written = _group_by_service(data) if ensemble else {}
    if ensemble is None or len(written) > SERVICES_MAX:
        return []
    running = group_by_service(ensemble)
    settings = []
    for service, allocations in written.items():
        _, first = allocations[0]
        params = _locate_params(first)[1]
        values = {
            "image": str(params.get("image") or ""),
            "command": shlex.join(map(_format_value, params.get("cmd") or ())),
            "copies": str(len(running.get(service, ()))),
            "variables": "\n".join(map(_format_variable_line, _list_variables(params.get("environment")))),
            "ports": " ".join(
                _format_port(port)
                for node in _list_service_nodes(data, service)
                for port in _list_service_ports(node[1], service)
            ),
            "volumes": "\n".join(map(_format_mount, mounts := _list_mounts(first))),
        }
        if replicas := running.get(service):
            size = replicas[0].resources
            values["cores"] = f"{size.cpu_centicores / 100:g}"
            values |= {"ram": format_byte_size(size.ram_bytes), "disk": format_byte_size(size.disk_bytes)}
        runs_a_command = get_abilities(first.get("executor", "")).runs_command
        fixed = {
            "image": "build" in params or "image" not in params,
            # A browser drops the line breaks of a field with one line.
            "command": not (runs_a_command and values["command"].isprintable()),
            "copies": "copy_of" in first,
            "variables": not runs_a_command,
            "ports": "copy_of" in first or not all(map(_is_port, values["ports"].split())),
            "volumes": not all(isinstance(mount, dict) and mount.get("src") for mount in mounts),
        }
        settings.append(
            ServiceSettings(service, values, frozenset(name for name, holds in fixed.items() if holds))
        )
    return settings


def write_service_settings(text: str, changes: Mapping[str, Mapping[str, Any]]) -> str:
    """Return a valid ensemble with other values for its services. Raise KeyError with a service that it lacks."""
    data = parse_literal_yaml(text)
    written = _group_by_service(data)
    values: dict[KeyPath, Any] = {}
    for service, changed in changes.items():
        for path, allocation in written[service]:
            values |= {
                (*path, *below): value for below, value in _iter_changed_fields(data, allocation, changed)
            }
        for path, node in _list_service_nodes(data, service)[:1] if "ports" in changed else ():
            ports = values.get((*path, "ports"), node.get("ports") or [])
            others = [port for port in ports if port not in _list_service_ports(node, service)]
            values[*path, "ports"] = [
                *others,
                *(parse_port_shorthand(shorthand, service) for shorthand in changed["ports"]),
            ]
    return set_yaml_values(text, values)


def parse_variable_lines(lines: str) -> list[str]:
    """Return the variables of a form's field. Raise ValueError with a line that is none."""
    entries = []
    for line in filter(None, (raw_line.strip() for raw_line in lines.split("\n"))):
        entry = line
        with suppress(ValueError):
            entry = json.loads(line) if line.startswith('"') else line
        if "=" not in entry.lstrip("="):
            raise ValueError(line)
        entries.append(entry)
    return entries


def _iter_changed_fields(
    data: Any, allocation: dict[str, Any], changed: Mapping[str, Any]
) -> Iterator[tuple[KeyPath, Any]]:
    inside = _locate_params(allocation)[0]
    for name, path in {
        "image": (*inside, "image"),
        "command": (*inside, "cmd"),
        "variables": (*inside, "environment"),
        "copies": ("replicas",),
    }.items():
        if name in changed:
            yield path, changed[name]
    if "volumes" in changed:
        # A volume that stays keeps the members that its short form lacks.
        kept = {_format_mount(mount): mount for mount in _list_mounts(allocation)}
        yield ("volume",), [kept.get(text) or parse_volume_shorthand(text) for text in changed["volumes"]]
    sizes = {path: changed[name] for name, path in _SIZES.items() if name in changed}
    if sizes and isinstance(shared := allocation.get("resources"), str):
        # Other services may name the same resources, and keep them.
        yield ("resources",), unwrap_ensemble_data(data)[1]["resources"][shared]
    yield from ((("resources", *path), value) for path, value in sizes.items())


def _group_by_service(data: Any) -> dict[str, list[tuple[KeyPath, dict[str, Any]]]]:
    """Return the allocations that the text has for each service, with their paths."""
    root, top = unwrap_ensemble_data(data)
    by_service: dict[str, list[tuple[KeyPath, dict[str, Any]]]] = {}
    for name, allocation in (top.get("allocations") or {}).items():
        by_service.setdefault(allocation.get("copy_of") or name, []).append(
            ((*root, "allocations", name), allocation)
        )
    return by_service


def _list_service_nodes(data: Any, service: str) -> list[tuple[KeyPath, dict[str, Any]]]:
    root, top = unwrap_ensemble_data(data)
    nodes = top["nodes"].items()
    return [
        ((*root, "nodes", name), node) for name, node in nodes if service in (node.get("allocations") or ())
    ]


def _list_service_ports(node: Mapping[str, Any], service: str) -> list[Mapping[str, object]]:
    """Return the public ports of a service. On a node with one service, a port need not name it."""
    return [port for port in node.get("ports") or () if port.get("allocation", service) == service]


def _format_port(port: Mapping[str, object]) -> str:
    public = f"{port['public']}:" if port.get("public") else ""
    return f"{public}{port.get('private')}{'/udp' if port.get('protocol') == 'udp' else ''}"


def _is_port(text: str) -> bool:
    with suppress(ShorthandError):
        return bool(parse_port_shorthand(text, ""))
    return False


def _list_mounts(allocation: Mapping[str, object]) -> list[object]:
    volumes = allocation.get("volume") or allocation.get("volumes") or []
    return volumes if isinstance(volumes, list) and "volumes" not in allocation else [None]


def _format_mount(volume: object) -> str:
    if not isinstance(volume, dict):
        return ""
    return f"{volume.get('src')}:{volume.get('mount_destination')}{':ro' if volume.get('read_only') else ''}"


def _locate_params(allocation: dict[str, Any]) -> tuple[KeyPath, dict[str, Any]]:
    execution = allocation.get("execution") or {}
    if isinstance(execution.get("params"), dict):
        return ("execution", "params"), execution["params"]
    return ("execution",), execution


def _list_variables(environment: Any) -> list[str]:
    if isinstance(environment, dict):
        return [f"{key}={_format_value(value)}" for key, value in environment.items()]
    return [str(entry) for entry in environment or ()]


def _format_value(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _format_variable_line(entry: str) -> str:
    """Return a variable as one line. One with a line break or with spaces at its end is quoted."""
    return entry if entry.isprintable() and entry == entry.strip() else dump_yaml_safe_json(entry)
