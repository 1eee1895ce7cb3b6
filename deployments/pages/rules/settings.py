"""The settings of each service that a form shows, read from an ensemble's text and written to it."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from deployments.spec.ensemble.copies import services_of
from deployments.spec.ensemble.parse import parse
from deployments.spec.ensemble.text.editing import Path, data_of, json_of, top_of, with_values
from deployments.spec.ensemble.text.shorthand import Unclear, port_of, volume_of
from node.machine.rules.quantities import format_byte_size

SERVICES_MAX: Final = 50
_SIZES: Final = {"cores": ("cpu", "cores"), "ram": ("ram", "size"), "disk": ("disk", "size")}


@dataclass(frozen=True, slots=True)
class Settings:
    """The values of one service as a form shows them. It cannot change those that are `fixed`."""

    service: str
    values: Mapping[str, str]
    fixed: frozenset[str]


def settings_in(text: str) -> list[Settings]:
    """Return the settings of the services; none if the text is no valid ensemble, or has too many."""
    ensemble = parse(text).ensemble
    data = data_of(text)
    written = _services(data) if ensemble else {}
    if ensemble is None or len(written) > SERVICES_MAX:
        return []
    running = services_of(ensemble)
    found = []
    for service, listed in written.items():
        _, first = listed[0]
        params = _params(first)[1]
        values = {
            "image": str(params.get("image") or ""),
            "command": shlex.join(map(_word, params.get("cmd") or ())),
            "copies": str(len(running.get(service, ()))),
            "variables": "\n".join(map(_line, _entries(params.get("environment")))),
            "ports": " ".join(
                _port(one) for node in _nodes_with(data, service) for one in _ports(node[1], service)
            ),
            "volumes": "\n".join(map(_mount, mounts := _mounts(first))),
        }
        if copies := running.get(service):
            size = copies[0].resources
            values["cores"] = f"{size.cpu_centicores / 100:g}"
            values |= {"ram": format_byte_size(size.ram_bytes), "disk": format_byte_size(size.disk_bytes)}
        runs_a_command = first.get("executor") in ("docker", "containerd", "process")
        fixed = {
            "image": "build" in params or "image" not in params,
            # A browser drops the line breaks of a field with one line.
            "command": not (runs_a_command and values["command"].isprintable()),
            "copies": "copy_of" in first,
            "variables": not runs_a_command,
            "ports": "copy_of" in first or not all(map(_is_port, values["ports"].split())),
            "volumes": not all(isinstance(one, dict) and one.get("src") for one in mounts),
        }
        found.append(Settings(service, values, frozenset(name for name, holds in fixed.items() if holds)))
    return found


def with_settings(text: str, changes: Mapping[str, Mapping[str, Any]]) -> str:
    """Return a valid ensemble with other values for its services. Raise KeyError with a service that it lacks."""
    data = data_of(text)
    written = _services(data)
    values: dict[Path, Any] = {}
    for service, changed in changes.items():
        for path, allocation in written[service]:
            values |= {(*path, *below): value for below, value in _members(data, allocation, changed)}
        for path, node in _nodes_with(data, service)[:1] if "ports" in changed else ():
            ports = values.get((*path, "ports"), node.get("ports") or [])
            others = [one for one in ports if one not in _ports(node, service)]
            values[*path, "ports"] = [*others, *(port_of(one, service) for one in changed["ports"])]
    return with_values(text, values)


def entries_of(lines: str) -> list[str]:
    """Return the variables of a form's field. Raise ValueError with a line that is none."""
    found = []
    for line in filter(None, (one.strip() for one in lines.split("\n"))):
        entry = line
        with suppress(ValueError):
            entry = json.loads(line) if line.startswith('"') else line
        if "=" not in entry.lstrip("="):
            raise ValueError(line)
        found.append(entry)
    return found


def _members(data: Any, allocation: dict[str, Any], changed: Mapping[str, Any]) -> Iterator[tuple[Path, Any]]:
    inside = _params(allocation)[0]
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
        kept = {_mount(one): one for one in _mounts(allocation)}
        yield ("volume",), [kept.get(text) or volume_of(text) for text in changed["volumes"]]
    sizes = {path: changed[name] for name, path in _SIZES.items() if name in changed}
    if sizes and isinstance(shared := allocation.get("resources"), str):
        # Other services may name the same resources, and keep them.
        yield ("resources",), top_of(data)[1]["resources"][shared]
    yield from ((("resources", *path), value) for path, value in sizes.items())


def _services(data: Any) -> dict[str, list[tuple[Path, dict[str, Any]]]]:
    """Return the allocations that the text has for each service, with their paths."""
    root, top = top_of(data)
    found: dict[str, list[tuple[Path, dict[str, Any]]]] = {}
    for name, allocation in (top.get("allocations") or {}).items():
        found.setdefault(allocation.get("copy_of") or name, []).append(
            ((*root, "allocations", name), allocation)
        )
    return found


def _nodes_with(data: Any, service: str) -> list[tuple[Path, dict[str, Any]]]:
    root, top = top_of(data)
    nodes = top["nodes"].items()
    return [
        ((*root, "nodes", name), node) for name, node in nodes if service in (node.get("allocations") or ())
    ]


def _ports(node: Mapping[str, Any], service: str) -> list[Mapping[str, object]]:
    """Return the public ports of a service. On a node with one service, a port need not name it."""
    return [one for one in node.get("ports") or () if one.get("allocation", service) == service]


def _port(port: Mapping[str, object]) -> str:
    public = f"{port['public']}:" if port.get("public") else ""
    return f"{public}{port.get('private')}{'/udp' if port.get('protocol') == 'udp' else ''}"


def _is_port(text: str) -> bool:
    with suppress(Unclear):
        return bool(port_of(text, ""))
    return False


def _mounts(allocation: Mapping[str, object]) -> list[object]:
    given = allocation.get("volume") or allocation.get("volumes") or []
    return given if isinstance(given, list) and "volumes" not in allocation else [None]


def _mount(volume: object) -> str:
    if not isinstance(volume, dict):
        return ""
    return f"{volume.get('src')}:{volume.get('mount_destination')}{':ro' if volume.get('read_only') else ''}"


def _params(allocation: dict[str, Any]) -> tuple[Path, dict[str, Any]]:
    execution = allocation.get("execution") or {}
    if isinstance(execution.get("params"), dict):
        return ("execution", "params"), execution["params"]
    return ("execution",), execution


def _entries(environment: Any) -> list[str]:
    if isinstance(environment, dict):
        return [f"{key}={_word(value)}" for key, value in environment.items()]
    return [str(one) for one in environment or ()]


def _word(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _line(entry: str) -> str:
    """Return a variable as one line. One with a line break or with spaces at its end is quoted."""
    return entry if entry.isprintable() and entry == entry.strip() else json_of(entry)
