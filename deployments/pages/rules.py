"""Pure logic of the deployment pages: progress, load, remedies for failures, service settings and compose help."""

import json
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from statistics import fmean
from typing import Any, Final, Protocol

from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.replica_expansion import group_by_service
from deployments.ensemble.schema import KeywordGroup, KeywordHelp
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
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import ENDED_BY_PROVIDER, MACHINE_CAUSES, WRITTEN_OFF, Cause
from deployments.rules.reasons import ReasonLine, can_waiting_help
from node.machines.rules.executors import get_abilities
from node.machines.rules.quantities import format_byte_size

STEPS = ("Preparing", "Bids", "Committing", "Provisioning", "Running")
# The words of the steps on a page.
TITLES = dict(zip(STEPS, ("Checking", "Finding a machine", "Reserving", "Starting", "Running"), strict=True))
_REACHED: dict[str, int] = {
    states.PREPARING: 0,
    states.COMMITTING: 2,
    states.PROVISIONING: 3,
    states.RUNNING: 4,
    states.UPDATING: 4,
    states.SHUTTING_DOWN: 4,
    states.COMPLETED: 4,
}

WINDOW_S: Final = 600
STEP_S: Final = 20
WIDTH: Final = 100
HEIGHT: Final = 28

CHANGE: Final = "change"
LOG: Final = "log"
QUEUE: Final = "queue"
START: Final = "start"

# The program has ended by itself, and only its log says why.
_IN_THE_LOG: Final = frozenset({Cause.EXIT_CODE, Cause.UNHEALTHY, Cause.BUILD_FAILED, "health"})
# Nothing is wrong with the deployment, so a second try may pass.
_TRANSIENT: Final = frozenset(
    {
        *MACHINE_CAUSES,
        *ENDED_BY_PROVIDER,
        Cause.KILLED,
        Cause.GONE,
        *WRITTEN_OFF,
        Cause.REFUSED,
        Cause.IDLE_GPUS,
        Cause.GPU_FAILED,
        Cause.ENGINE_UNREACHABLE,
        Cause.REGISTRY_UNREACHABLE,
    }
)
_CHANGES: Final[Mapping[str, str]] = {
    Cause.OOM_KILLED: "Give it more memory",
    Cause.DISK_LIMIT: "Give it more disk",
    Cause.MAX_RUNTIME: "Give it more time",
    Cause.IMAGE_MISSING: "Correct the image",
}

SERVICES_MAX: Final = 50
_SIZES: Final = {"cores": ("cpu", "cores"), "ram": ("ram", "size"), "disk": ("disk", "size")}

_SERVICES: Final = 'services:\n  web:\n    image: nginx:1.27\n    ports: ["8080:80"]'
FILE_KEYS: Final = (
    KeywordHelp("services", "the containers to run, by name", snippet=_SERVICES),
    KeywordHelp("name", "names the deployment, and begins the names of its volumes", snippet="name: my-app"),
    KeywordHelp("volumes", "named volumes, whose data outlives the deployment", snippet="volumes:\n  data:"),
    KeywordHelp("networks", "separate networks; without them, all services reach each other by name"),
    KeywordHelp(
        "x-dms",
        "settings that Compose ignores, such as schedule and sleep_after; spread uses several machines",
        snippet="x-dms:\n  spread: true",
    ),
)
SERVICE_KEYS: Final = (
    KeywordHelp("image", "the image to run, such as postgres:17"),
    KeywordHelp("build", "builds the image from a Dockerfile in the project's folder"),
    KeywordHelp("command", "replaces the command of the image"),
    KeywordHelp("environment", "variables, as NAME: value"),
    KeywordHelp("ports", 'public and inner port, such as "8080:80"'),
    KeywordHelp("volumes", "mounts, such as data:/data; a path of the machine needs its owner's allowance"),
    KeywordHelp(
        "depends_on", "the services that start first; condition: service_healthy waits for their check"
    ),
    KeywordHelp("healthcheck", "its test is a command that succeeds while the service works"),
    KeywordHelp("restart", "when it starts again", values="no, always, on-failure, unless-stopped"),
    KeywordHelp("cpus", "the most cores that it may use, such as 0.5"),
    KeywordHelp("mem_limit", "the most memory that it may use, such as 2g"),
    KeywordHelp("deploy", "replicas, and resources with reservations and limits"),
    KeywordHelp("x-dms", "its machine and its GPUs, such as {peer: NAME, gpus: A100:2}"),
)
COMPOSE_KEYWORDS: Final = (
    KeywordGroup("At the top of the file", FILE_KEYS),
    KeywordGroup("In a service", SERVICE_KEYS),
)


class TimelineEvent(Protocol):
    """The members of an event that this module reads."""

    at: datetime
    kind: str
    data: dict[str, object]


@dataclass(frozen=True, slots=True)
class LaunchStep:
    """One step. Its `state` is done, active, failed or waiting; `seconds` is None until it begins."""

    number: int
    name: str
    state: str
    note: str = ""
    seconds: float | None = None

    @property
    def title(self) -> str:
        """The words of the step on a page."""
        return TITLES[self.name]


def compute_step_start_times(
    created: datetime, bids_at: datetime | None, events: Sequence[TimelineEvent]
) -> list[datetime | None]:
    """Return when each step began. A repeated step counts from its last start, and all after a new start."""
    start_times: list[datetime | None] = [created, bids_at, None, None, None]
    for event in events:
        if event.kind == EventKind.STATUS and event.data.get("from") in states.TERMINAL:
            start_times = [
                event.at,
                bids_at if bids_at and bids_at > event.at else event.at,
                event.at,
                None,
                None,
            ]
        target = event.data.get("to") if event.kind == EventKind.STATUS else None
        if target == states.COMMITTING:
            start_times[2] = event.at
        elif target == states.PROVISIONING:
            start_times[3] = event.at
        elif target == states.RUNNING:
            start_times[4] = event.at
    return start_times


def build_launch_steps(
    *,
    status: str,
    created: datetime,
    bids_at: datetime | None,
    ended: datetime | None,
    events: Sequence[TimelineEvent],
    notes: dict[str, str],
    now: datetime,
) -> list[LaunchStep]:
    """Return the five steps. In a failed deployment, the last step that began is the failed one."""
    start_times = compute_step_start_times(created, bids_at, events)
    over = status in states.TERMINAL
    reached = max(index for index, at in enumerate(start_times) if at is not None)
    if status in _REACHED and status not in {states.COMPLETED, states.SHUTTING_DOWN}:
        reached = max(_REACHED[status], min(reached, 1) if status == states.PREPARING else 0)
    result = []
    for index, name in enumerate(STEPS):
        at = start_times[index]
        if index > reached or (at is None and index >= reached):
            state = "active" if index == reached else "waiting"
        elif index < reached:
            state = "done"
        elif status == states.FAILED:
            state = "failed"
        else:
            state = "done" if status in {states.RUNNING, states.COMPLETED} else "active"
        following = next(
            (later for later in start_times[index + 1 :] if later is not None and at and later >= at), None
        )
        end = following or (ended if over else now)
        seconds = (
            (end - at).total_seconds() if at is not None and end is not None and index <= reached else None
        )
        result.append(LaunchStep(index + 1, name, state, notes.get(name, ""), seconds))
    return result


@dataclass(frozen=True, slots=True)
class TimelineLine:
    """One line of the timeline: an event, its sentence, the time since the submission, and a colour."""

    event: TimelineEvent
    text: str
    offset: str
    colour: str


_COLOURS: dict[str, str] = {states.FAILED: "red", states.RUNNING: "green", states.COMPLETED: "green"}


def build_timeline(created: datetime, sentences: Iterable[tuple[TimelineEvent, str]]) -> list[TimelineLine]:
    """Return the lines of the timeline, oldest first."""
    lines = []
    for event, text in sentences:
        after = max(0.0, (event.at - created).total_seconds())
        target = str(event.data.get("to", ""))
        bad = event.data.get("status") == "failed" or "fail" in event.kind
        colour = _COLOURS.get(target) or ("red" if bad else "blue")
        if event.data.get("status") in {"running", "completed"}:
            colour = "green"
        lines.append(TimelineLine(event, text, f"+{after:.1f} s" if after < 100 else "", colour))
    return lines


@dataclass(frozen=True, slots=True)
class ReplicaReading:
    """One measured value of one copy, `age_s` seconds ago."""

    copy: str
    age_s: float
    value: float


@dataclass(frozen=True, slots=True)
class ServiceLoad:
    """`used` is None if nothing was measured lately. `curve` has the points of an SVG line whose top is the limit."""

    used: float | None
    limit: float
    curve: str = ""

    @property
    def near(self) -> bool:
        """Whether nine tenths of the limit are in use."""
        return self.used is not None and 0 < 0.9 * self.limit <= self.used


def compute_service_load(readings: Iterable[ReplicaReading], limit: float, fresh_s: float) -> ServiceLoad:
    """Return the load of a service from the readings of its copies. Only those of the last `fresh_s` are current."""
    newest: dict[str, ReplicaReading] = {}
    steps: dict[int, dict[str, list[float]]] = {}
    for reading in sorted(readings, key=lambda reading: -reading.age_s):
        newest[reading.copy] = reading
        steps.setdefault(int(reading.age_s // STEP_S), {}).setdefault(reading.copy, []).append(reading.value)
    current = [reading.value for reading in newest.values() if reading.age_s <= fresh_s]
    sums = {step: sum(map(fmean, replicas.values())) for step, replicas in steps.items()}
    top = max([limit, *sums.values()])
    curve = ""
    if current and len(sums) > 1 and top:
        first, last = max(sums), min(sums)
        curve = " ".join(
            f"{WIDTH * (first - step) / (first - last):.1f},{HEIGHT - 1 - (HEIGHT - 2) * total / top:.1f}"
            for step, total in sums.items()
        )
    return ServiceLoad(sum(current) if current else None, limit, curve)


def failed_for_capacity(reasons: Sequence[ReasonLine]) -> bool:
    """Return whether each part that found no machine could get one later."""
    # Lines without a machine only summarize the others.
    refusals = [reason for reason in reasons if reason.get("peer") and reason.get("subject")]
    return can_waiting_help({reason["subject"] for reason in refusals}, refusals)


def choose_remedy(checks: Iterable[str]) -> tuple[str, str]:
    """Return the kind of remedy for the failed checks of a deployment, and the words for a change."""
    # A service that fails only because its dependency has failed says nothing about the cause.
    first = next((check for check in checks if check != Cause.DEPENDENCY_FAILED), "")
    kind = LOG if not first or first in _IN_THE_LOG else START if first in _TRANSIENT else CHANGE
    return kind, _CHANGES.get(first, "Change")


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
