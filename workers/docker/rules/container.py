"""Builds the engine's document of a container, with its mounts, networks, health check and provision scripts.

The scripts are copied into the created container, which also works with a remote engine. A wrapper runs them and then
replaces itself by the command, whose words it passes on unchanged.

A folder inside a volume is never mounted by its path: a workload could replace it with a link, which the engine would
follow on the machine. It becomes a volume of the engine, which `hold_subpath_mounts` checks and holds.

The node runs an image's health check (HEALTHCHECK) itself, as it does those of ensembles: often until the first
success, so that dependents start soon. The engine's own checks are therefore switched off.
"""

import base64
import hashlib
import io
import json
import math
import re
import shlex
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from deployments.ensemble.fields.records import to_json_value
from deployments.ensemble.model import KEEP
from deployments.ensemble.names import VARIABLE
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import NO_NETWORK
from deployments.formats.archives import open_chunk_stream, set_entry_mtime
from deployments.rules.confinement import list_execution_violations
from deployments.rules.limits import compute_oom_score
from deployments.rules.ports import PortBinding
from node.machines.rules.executors import get_abilities
from workers.docker.rules.confinement import build_privilege_options
from workers.docker.rules.documents import (
    AnyContainer,
    Config,
    EndpointSettings,
    HostConfig,
    ImageCheck,
    MountPoint,
    NewContainer,
    NewMount,
    VolumeOptions,
    merge_fields,
    omit_fields,
)
from workers.executors.base import EXECUTOR, HEALTHCHECK, LABEL, Cause, ExecutorError
from workers.executors.order import ExecutionRequest, Mount

COPIED_BYTES = 1 << 20
FOLDER = ".dms"
WRAPPER = f"/{FOLDER}/run"
# The bit of a folder in the modes of Go, in which the engine is written.
GO_FOLDER = 1 << 31
DOCKER_SHM_BYTES = 64 << 20
# The label of a container that further attempts may use, with the fingerprint of what it was created for.
KEPT = f"{LABEL}.kept"
# A digest of its proxies, relabelled binds and WSL2 cards. The fingerprint must stay that of earlier releases.
KEPT_EXTRAS = f"{LABEL}.kept-extras"
# The executor in the labels of a container that never starts, such as one through which files are copied.
HELPER_EXECUTOR = "none"

VOLUME: Final = f"{LABEL}.volume"
SUBPATH: Final = f"{LABEL}.subpath"

OFF: Final[ImageCheck] = {"Test": ["NONE"]}
SHELL: Final = ("/bin/sh", "-c")
# The engine's default, from which that of ensembles differs.
TIMEOUT_NS: Final = 30_000_000_000
TIMES: Final = {"Interval": "interval", "StartPeriod": "start_period", "StartInterval": "start_interval"}

# The label with the `InstanceNames.key` of a container whose address the node has chosen.
KEY = f"{LABEL}.names"
# The label with the address of the router that a container has as its first name server.
RESOLVER = f"{LABEL}.resolver"
HOSTNAME_MAX = 63


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The `names` that a container has from its start. Without an `address`, the engine chooses one.

    `network` is the engine's name. The endpoint in a container's first network holds those in its `others`.
    Beside a router it has name `servers`, of which the router is the first.
    """

    names: tuple[str, ...]
    address: str = ""
    key: str = ""
    publishes: bool = True
    notes: tuple[str, ...] = ()
    network: str = ""
    others: tuple[Endpoint, ...] = ()
    servers: tuple[str, ...] = ()

    @property
    def labels(self) -> dict[str, str]:
        """The labels by which the node finds the endpoint again."""
        key_label = next(({KEY: endpoint.key} for endpoint in (self, *self.others) if endpoint.address), {})
        return key_label | ({RESOLVER: self.servers[0]} if self.servers else {})

    @property
    def document(self) -> EndpointSettings:
        """The engine's document of it."""
        fixed: EndpointSettings = {"IPAMConfig": {"IPv4Address": self.address}} if self.address else {}
        return {"Aliases": expand_dns_aliases(self.names), **fixed}


def list_non_shell_variables(environment: Sequence[str]) -> list[str]:
    """Return the variables that a shell does not pass on because of their names, such as `discovery.type=..`."""
    return [entry for entry in environment if not VARIABLE.fullmatch(entry.partition("=")[0])]


def pack_provision_scripts(scripts: Sequence[tuple[str, bytes]], environment: Sequence[str] = ()) -> bytes:
    """Return a tar archive to unpack at `/`. It holds the wrapper, and the scripts named by their order and name.

    `environment` has the variables that the wrapper's shell would drop.
    """
    env_prefix = f"env {shlex.join(environment)} " if environment else ""
    files: list[tuple[str, bytes]] = []
    lines = ["#!/bin/sh"]
    for index, (name, body) in enumerate(scripts):
        path = f"{FOLDER}/provision/{index:03d}-{re.sub(r'[^A-Za-z0-9._-]', '_', name)[:80]}"
        files.append((path, body))
        # The interpreter line of a script decides what runs it; without one, sh does.
        run = f"/{path}" if body.startswith(b"#!") else f"/bin/sh /{path}"
        message = shlex.quote(f"dms: provision script {name} ended with code")
        lines.append(f'{env_prefix}{run} || {{ code=$?; echo {message} "$code" >&2; exit "$code"; }}')
    lines.append(f'exec {env_prefix}"$@"')
    files.append((f"{FOLDER}/run", ("\n".join(lines) + "\n").encode()))
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for folder in (FOLDER, f"{FOLDER}/provision"):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(entry)
        for path, body in files:
            entry = tarfile.TarInfo(path)
            entry.mode, entry.size = 0o755, len(body)
            tar.addfile(entry, io.BytesIO(body))
    return buffer.getvalue()


def pack_inline_files(files: Iterable[FileSpec]) -> bytes:
    """Return a tar archive to unpack at `/`, with the files that the ensemble puts into the container."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for file in files:
            body = base64.b64decode(file.base64) if file.base64 else (file.content or "").encode()
            entry = tarfile.TarInfo(file.path.lstrip("/"))
            entry.mode, entry.size = int(file.mode or "644", 8), len(body)
            entry.uid, entry.gid = file.uid, file.gid
            set_entry_mtime(entry, file.modified or "0")
            tar.addfile(entry, io.BytesIO(body))
    return buffer.getvalue()


def extract_single_file(packed: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the content of the single file in a tar archive, which comes in chunks."""
    with tarfile.open(fileobj=open_chunk_stream(packed), mode="r|") as tar:
        for entry in tar:
            if file := tar.extractfile(entry):
                while data := file.read(COPIED_BYTES):
                    yield data
            return


def resolve_user_ids(user_spec: str, passwd: str) -> tuple[int, int]:
    """Return the uid and gid of a container's user (`USER[:GROUP]`), with names as in its /etc/passwd; else root."""
    user, _, group = user_spec.partition(":")
    rows = [row.split(":") for row in passwd.splitlines() if row.count(":") >= 3]
    passwd_row = next((row for row in rows if user in (row[0], row[2])), None)
    uid, gid = (passwd_row[2], passwd_row[3]) if passwd_row else (user, "0")
    numbers = [int(text) if text.isdecimal() else 0 for text in (uid, group if group.isdecimal() else gid)]
    return numbers[0], numbers[1]


def wrap_with_provisioning(command: Sequence[str]) -> list[str]:
    """Return the command line that runs the scripts first."""
    return ["/bin/sh", WRAPPER, *command]


# Ends the name of a container in which the image of an allocation is built.
BUILD_SUFFIX = "-build"
# Before the id of the container whose network another one shares.
CONTAINER_NETWORK_PREFIX = "container:"
# Only a container with a network of its own can have these.
OWN_NETWORK = frozenset(
    {
        "Hostname",
        "Domainname",
        "ExposedPorts",
        "MacAddress",
        "NetworkingConfig",
        "PortBindings",
        "ExtraHosts",
        "Dns",
        "DnsSearch",
        "DnsOptions",
    }
)
# The log driver adds about 30 bytes to each line. With so many files, even short lines keep `log_max_bytes` of text.
LOG_FILES = 5
CPU_SHARES, CPU_SHARES_MIN = 1024, 2  # the weight of one core, and the least that the kernel takes
RAM_MIN_BYTES = 6 << 20  # the engine refuses less, and takes 0 for "no limit"


@dataclass(frozen=True, slots=True)
class HostSettings:
    """The additions of this machine to a container: its network, its memory, and the limits from the settings."""

    network: str
    bind_address: str
    pids_max: int
    log_max_bytes: int
    host_config: HostConfig
    log_driver: str = "local"
    ram_total_bytes: int = 0
    endpoint: Endpoint | None = None  # by default all its names, at any address


def format_container_name(node_did: str, execution_id: str) -> str:
    """Return the name of a container. It is short, unique among nodes, and known without asking the engine."""
    digest = hashlib.sha256(f"{node_did}\0{execution_id}".encode()).hexdigest()
    return f"dms-{digest[:20]}"


def build_container_labels(request: ExecutionRequest) -> dict[str, str]:
    """Return the labels by which the node finds and adopts a container, and those of the workload.

    Programs that watch the engine, such as a reverse proxy, take orders from labels. Guests must not give them any.
    """
    workload_labels = {} if request.is_guest else request.workload.labels
    return (
        {name: text for name, text in workload_labels.items() if not name.startswith(f"{LABEL}.")}
        | {
            f"{LABEL}.node": request.node_did,
            f"{LABEL}.deployment": request.deployment_id,
            f"{LABEL}.allocation": request.allocation_id,
            f"{LABEL}.execution": request.execution_id,
            f"{LABEL}.attempt": str(request.attempt),
            f"{LABEL}.type": request.type,
        }
        | ({} if request.executor == "docker" else {EXECUTOR: request.executor})
    )


def require_confinement(request: ExecutionRequest) -> None:
    """Raise ExecutorError `confinement`, which names every requested option that the node's owner has not enabled."""
    reasons = list_execution_violations(
        request.workload.document(), (), request.allowances, path=request.allocation_id
    )
    if reasons:
        detail = "; ".join(f"{reason.path}: {reason.message} ({reason.hint})" for reason in reasons)
        raise ExecutorError(Cause.CONFINEMENT, detail)


def uses_host_network(request: ExecutionRequest) -> bool:
    """Say whether the execution uses the host's network, which needs an allowance of the node's owner."""
    return request.workload.in_host_network and "host_namespaces" in request.allowances


def build_container_document(
    request: ExecutionRequest,
    host_settings: HostSettings,
    *,
    entrypoint: Sequence[str] | None = None,
    check: Mapping[str, object] | None = None,
) -> NewContainer:
    """Return the body of POST /containers/create.

    `entrypoint` is a complete command line that replaces the request's entrypoint and command. `check` is the health
    check of the image, which a label keeps.
    """
    workload = request.workload
    image = request.image_id or workload.image
    if not image:
        raise ExecutorError(Cause.START_FAILED, "execution.image is missing; give an image like alpine:3")
    endpoint = host_settings.endpoint or Endpoint(list_dns_names(request))
    exposed = [f"{port.private}/{port.protocol}" for port in request.ports] + [
        f"{port}/tcp" for port in workload.expose
    ]
    document: NewContainer = {
        "Image": image,
        "Hostname": choose_hostname(request, endpoint),
        "Env": list(workload.environment),
        "Labels": build_container_labels(request)
        | endpoint.labels
        | ({HEALTHCHECK: json.dumps(check)} if check else {}),
        "Healthcheck": OFF,
        "ExposedPorts": {port: {} for port in exposed},
        "HostConfig": _build_host_config(request, host_settings, publishes=endpoint.publishes),
    }
    document = merge_fields(document, _collect_passthrough_options(workload, ""))
    if endpoint.servers:
        document["HostConfig"]["Dns"] = list(endpoint.servers)
    if entrypoint is not None:
        document |= {"Entrypoint": list(entrypoint), "Cmd": []}
    else:
        # The engine takes the image's entrypoint only if the member is missing.
        if workload.entrypoint or not workload.image_entrypoint:
            document["Entrypoint"] = list(workload.entrypoint)
        if workload.cmd:
            document["Cmd"] = list(workload.cmd)
    if request.stop_timeout_s is not None:
        document["StopTimeout"] = math.ceil(request.stop_timeout_s)
    elif workload.stop_grace_period is not None:
        document["StopTimeout"] = math.ceil(workload.stop_grace_period / 1e9)
    if workload.stdin_open or workload.stdin_once:
        document["OpenStdin"] = True
        document["StdinOnce"] = workload.stdin_once
    if not uses_host_network(request):
        settings = endpoint.document
        if links := workload.links:
            settings["Links"] = [link for text in links for link in (text, f"{text}.internal")]
        if workload.mac_address:
            # Engines before API 1.44 read it at the container, later ones at its network.
            settings["MacAddress"] = document["MacAddress"] = workload.mac_address
        document["NetworkingConfig"] = {"EndpointsConfig": {host_settings.network: settings}}
    if host_settings.network == NO_NETWORK or host_settings.network.startswith(CONTAINER_NETWORK_PREFIX):
        # The engine refuses these members: names, name servers and ports are those of the other container.
        document = omit_fields(document, OWN_NETWORK) | {
            "HostConfig": omit_fields(document["HostConfig"], OWN_NETWORK)
        }
    return document


def describe_adjusted_options(request: ExecutionRequest, host_settings: HostSettings) -> list[str]:
    """Return a sentence for each option that the container gets otherwise than it asked."""
    sentences = list(host_settings.endpoint.notes if host_settings.endpoint else ())
    if request.is_guest and request.workload.labels:
        sentences.append(
            "its labels are not set: programs on this machine take orders only from its own people"
        )
    requested_pids = request.workload.pids_limit
    if requested_pids < 0 or requested_pids > host_settings.pids_max:
        sentences.append(f"it may have {host_settings.pids_max} processes, which is the machine's limit")
    return sentences


def resolve_command_line(workload: Workload, image: Config) -> list[str]:
    """Return the command line that the engine would run for the request and the image's `Config`.

    The request's words replace those of the image. As in the engine, an entrypoint in the request also discards the
    image's command.
    """
    entrypoint = list(workload.entrypoint)
    command = list(workload.cmd)
    if not entrypoint:
        command = command or [str(word) for word in image.get("Cmd") or ()]
        if workload.image_entrypoint:
            entrypoint = [str(word) for word in image.get("Entrypoint") or ()]
    return command if entrypoint == [""] else entrypoint + command


def _collect_passthrough_options(workload: Workload, section: str) -> dict[str, object]:
    """Return the options that the engine takes unchanged, in the part of its document that is called `section`."""
    places = {
        name: declared.engine.rpartition(".") for name, declared in Workload.get_declared_fields().items()
    }
    return {
        option: to_json_value(value)
        for name, (part, _, option) in places.items()
        if option and part == section and (value := getattr(workload, name))
    }


def _build_host_config(
    request: ExecutionRequest, host_settings: HostSettings, *, publishes: bool
) -> HostConfig:
    workload = request.workload
    reserved = max(request.ram_bytes, RAM_MIN_BYTES)
    ram_bytes = max(request.ram_limit_bytes, reserved)
    config: HostConfig = {
        "NanoCpus": max(request.cpu_limit_centicores, request.cpu_centicores, 1) * 10_000_000,
        # Containers share busy cores by what they reserve.
        "CpuShares": max(request.cpu_centicores * CPU_SHARES // 100, CPU_SHARES_MIN),
        "Memory": ram_bytes,
        "MemorySwap": ram_bytes,  # the sum of memory and swap, so this permits no swap
        "MemoryReservation": reserved,
        "OomScoreAdj": compute_oom_score(reserved, ram_bytes, host_settings.ram_total_bytes),
        "PidsLimit": host_settings.pids_max,
        "LogConfig": {
            "Type": host_settings.log_driver,
            "Config": {
                "max-size": str(max(host_settings.log_max_bytes, 1)),
                "max-file": str(LOG_FILES),
            }
            | ({"compress": "false"} if host_settings.log_driver == "local" else {}),
        },
        "Init": workload.init is not False,
        "NetworkMode": "host" if uses_host_network(request) else host_settings.network,
        "PortBindings": build_port_bindings(request.ports if publishes else (), host_settings.bind_address),
        "ExtraHosts": [f"{name}:{address}" for name, address in request.hosts.items()]
        + list(workload.extra_hosts),
        "Mounts": [build_mount_document(mount, request) for mount in request.mounts],
    }
    if not uses_host_network(request):
        config["DnsSearch"] = ["internal", *workload.dns_search]
    if workload.tmpfs:
        config["Tmpfs"] = dict(folder.partition(":")[::2] for folder in workload.tmpfs)
    if workload.ulimits:
        config["Ulimits"] = [
            {"Name": name, "Soft": limit.soft, "Hard": limit.hard} for name, limit in workload.ulimits.items()
        ]
    if workload.pids_limit > 0:
        config["PidsLimit"] = min(workload.pids_limit, host_settings.pids_max)
    config = merge_fields(config, _collect_passthrough_options(workload, "HostConfig"))
    config |= build_privilege_options(workload, request.allowances, default=request.default_rights)
    follows_docker = workload.is_from_compose_file or not get_abilities(request.executor).adds_job_init
    if (request.gpus or not follows_docker) and workload.ipc in ("", "private", "shareable"):
        # PyTorch's loaders and NCCL crash with Docker's 64 MB. Only its content counts as memory.
        config.setdefault("ShmSize", max(ram_bytes // 2, DOCKER_SHM_BYTES))
    # A GPU brings devices and groups of its own.
    for option, value in host_settings.host_config.items():
        existing = config.get(option)
        combined = [*value, *existing] if isinstance(value, list) and isinstance(existing, list) else value
        config = merge_fields(config, {option: combined})
    return config


@dataclass(frozen=True, slots=True)
class Subpath:
    """A folder inside a volume, as a container has it. The engine's volume `name` mounts whatever `link` leads to."""

    volume: Path
    path: str
    link: Path
    name: str


def build_mount_document(mount: Mount, request: ExecutionRequest) -> NewMount:
    """Return one item of `HostConfig.Mounts`."""
    place: NewMount = {"Target": mount.destination, "ReadOnly": mount.read_only}
    if not mount.subpath:
        return {"Type": "bind", "Source": str(mount.source), **place}
    key = hashlib.sha256(repr((request.allocation_id, mount.source, mount.destination)).encode()).hexdigest()[
        :32
    ]
    link = mount.source.with_name(f".subpath-{key}")
    options: VolumeOptions = {
        "NoCopy": True,
        "Labels": {f"{LABEL}.node": request.node_did, VOLUME: str(mount.source), SUBPATH: mount.subpath},
        "DriverConfig": {"Name": "local", "Options": {"type": "none", "o": "bind", "device": str(link)}},
    }
    return {"Type": "volume", "Source": f"dms-subpath-{key}", **place, "VolumeOptions": options}


def list_subpaths(container: AnyContainer) -> list[Subpath]:
    """Return the subpaths of an inspected container. Its labels cannot say them, because an image may set any."""
    subpaths = []
    for mount in (container.get("HostConfig") or {}).get("Mounts") or ():
        options = mount.get("VolumeOptions") or {}
        if SUBPATH in (labels := options.get("Labels") or {}):
            link = Path(options["DriverConfig"]["Options"]["device"])
            subpaths.append(Subpath(Path(labels[VOLUME]), labels[SUBPATH], link, mount["Source"]))
    return subpaths


def list_engine_volumes(container: AnyContainer) -> list[MountPoint]:
    """Return the mounts of an inspected container whose files the engine keeps."""
    subpath_names = {subpath.name for subpath in list_subpaths(container)}
    mounts = container.get("Mounts") or ()
    return [
        mount for mount in mounts if mount.get("Type") == "volume" and mount.get("Name") not in subpath_names
    ]


def parse_image_healthcheck(config: Config) -> dict[str, Any] | None:
    """Return the check of an image from its `Config`, or None if it has none. It never ends a workload."""
    check = config.get("Healthcheck") or {}
    kind, *words = check.get("Test") or ["NONE"]
    if kind == "CMD-SHELL":
        words = [*(config.get("Shell") or SHELL), *words]
    elif kind != "CMD":
        return None
    if not words:
        return None
    healthcheck = {"type": "command", "exec": words, "timeout": check.get("Timeout") or TIMEOUT_NS}
    healthcheck |= {
        ensemble_key: duration
        for engine_key, ensemble_key in TIMES.items()
        if (duration := check.get(engine_key))
    }
    if check.get("Retries"):
        healthcheck["retries"] = check["Retries"]
    return healthcheck | {"on_unhealthy": KEEP}


def list_dns_names(request: ExecutionRequest) -> tuple[str, ...]:
    """Return all names by which others may look for an execution."""
    return (request.dns_name, *map(str, request.workload.network_aliases))


def expand_dns_aliases(names: Iterable[str]) -> list[str]:
    """Return each name with and without the search domain, which a lookup may add."""
    plain = dict.fromkeys(name.removesuffix(".internal") for name in names if name)
    return [alias for name in plain for alias in (name, f"{name}.internal")]


def choose_hostname(request: ExecutionRequest, endpoint: Endpoint) -> str:
    """Return the container's hostname. The engine resolves it, too, so it is none of the names that are withheld."""
    name = str(request.workload.hostname or request.dns_name.split(".")[0])[:HOSTNAME_MAX]
    withheld = name in expand_dns_aliases(list_dns_names(request)) and any(
        name not in expand_dns_aliases(network_endpoint.names)
        for network_endpoint in (endpoint, *endpoint.others)
    )
    return f"{name[: HOSTNAME_MAX - 7]}-{request.execution_id[:6]}" if withheld else name


def build_port_bindings(ports: Iterable[PortBinding], bind_address: str) -> dict[str, list[dict[str, str]]]:
    """Return the engine's document of public ports."""
    by_port: dict[str, list[dict[str, str]]] = {}
    for port in ports:
        entry = {"HostIp": port.address or bind_address, "HostPort": str(port.public)}
        by_port.setdefault(f"{port.private}/{port.protocol}", []).append(entry)
    return by_port
