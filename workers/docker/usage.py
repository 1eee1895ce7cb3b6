"""Measures what containers use, including external ones, from their control groups or else from the engine.

Each container is looked up on the engine only once. Later readings do not need the engine, so an engine that hangs does
not delay them.
"""

import logging
import os
import re
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import requests
from docker.errors import DockerException, NotFound

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.docker.rules.container import BUILD_SUFFIX, list_engine_volumes
from workers.docker.rules.documents import Container, HostConfig, ListedContainer
from workers.docker.rules.state import parse_engine_time
from workers.executors import usage
from workers.executors.base import DOCTOR_NODE, LABEL, Cause, ExecutionStats, ExecutorError, ExternalContainer
from workers.executors.usage import DiskUsageCache
from workers.volumes.folders import measure_folder_bytes


def measure_written_bytes(document: Container) -> int:
    """Return the bytes that a container has written to its disk, from an inspection made with sizes.

    They include the volumes that the image declares, because the engine makes them for this container and removes them
    with it. The engine copies the image's files into such a volume, and these count only once they change. The same
    holds for files that the workload writes before the engine has recorded its start. Only a process that may read the
    engine's volumes (root) can measure them. `workers.volumes.services` measures named volumes.
    """
    total = int(document.get("SizeRw") or 0)
    began = parse_engine_time(str((document.get("State") or {}).get("StartedAt") or ""))
    for mount in list_engine_volumes(document):
        source = Path(str(mount.get("Source", "")))
        if mount.get("RW") and source.is_absolute():
            total += measure_folder_bytes(source, changed_since=began.timestamp() if began else 0.0)
    return total


def find_fullest_folder(document: Container, projects: Mapping[str, Path]) -> str:
    """Return the folder to which a container has written most; an empty text if that cannot be read.

    The layer of a container and the volumes that its image declares belong to root. The answer is a folder of at most
    two names, such as /var/log. `projects` has the machine's folders that count as the container's own, by their paths.
    """
    layer = Path(_find_upper_folder(document) or "?")
    sizes = {
        str(mount["Destination"]): measure_folder_bytes(Path(str(mount["Source"])))
        for mount in list_engine_volumes(document)
    }
    for folder in _list_subfolders(layer):
        for place in (folder, *_list_subfolders(folder)):
            sizes[f"/{place.relative_to(layer)}"] = measure_folder_bytes(place)
    for path, folder in projects.items():
        for place in (folder, *_list_subfolders(folder)):
            sizes[str(path / place.relative_to(folder))] = measure_folder_bytes(place)
    largest = max(sizes.values(), default=0)
    # A folder has at least the size of its subfolder: the longest path that holds most of it says more.
    close = [name for name, size in sizes.items() if largest and size * 10 >= largest * 9]
    return max(close, key=lambda name: (name.count("/"), sizes[name]), default="")


def _find_upper_folder(document: Container) -> str:
    """Return where a container's own layer is. With the containerd store, only the mounts of a running one tell."""
    if upper_dir := ((document.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir"):
        return str(upper_dir)
    try:
        mounts = Path(f"/proc/{(document.get('State') or {}).get('Pid')}/mounts").read_text(errors="replace")
    except OSError:
        return ""
    match = re.search(r"^overlay / overlay \S*upperdir=([^,\s]+)", mounts, re.MULTILINE)
    return match[1] if match else ""


def _list_subfolders(place: Path) -> list[Path]:
    """Return the folders in a folder. The workload may have put links there, which are not followed."""
    try:
        with os.scandir(place) as entries:
            return [Path(entry.path) for entry in entries if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


logger = logging.getLogger(__name__)
ENGINE_ERRORS = (ExecutorError, DockerException, requests.RequestException, ValueError)


@dataclass(frozen=True, slots=True)
class RunningContainer:
    """The id of a running container, its first process, and whether it uses the host's network."""

    container_id: str
    pid: int
    host_network: bool = False

    @classmethod
    def from_document(cls, document: Container) -> RunningContainer | None:
        """Return the place of an inspected container, or None when it does not run."""
        state = document.get("State") or {}
        if not state.get("Running") or not state.get("Pid"):
            return None
        mode = (document.get("HostConfig") or {}).get("NetworkMode")
        return cls(str(document["Id"]), int(state["Pid"]), mode == "host")


class ContainerMeter:
    """Reads what containers use. It remembers the place of each, and the last measurement of its disk."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._running: dict[str, RunningContainer] = {}
        self._failing = False
        self.disks = DiskUsageCache()

    def read(self, containers: Mapping[str, str]) -> dict[str, ExecutionStats]:
        """Return what each of `containers` (key to name) uses, without those that do not run or cannot be measured."""
        cgroup_mounts = usage.read_cgroup_mounts()
        stats_by_key = {
            key: stats for key in containers if (stats := self._read_from_cgroups(key, cgroup_mounts))
        }
        container_ids: dict[str, str] = {}
        try:
            for key in [key for key in containers if key not in stats_by_key]:
                if not self._look_up(key, containers[key]):
                    continue
                stats = self._read_from_cgroups(key, cgroup_mounts)
                if stats:
                    stats_by_key[key] = stats
                else:
                    container_ids[key] = self._running[key].container_id
            stats_by_key |= self._read_from_engine(container_ids)
            self._failing = False
        except ENGINE_ERRORS as error:
            # Do not ask an engine again that does not answer: the other containers wait for the next turn.
            if not self._failing:
                logger.warning("measuring containers: %s", error)
            self._failing = True
        return {
            key: replace(stats, disk_used_bytes=self.disks.get_last(key))
            for key, stats in stats_by_key.items()
        }

    def forget(self, key: str) -> None:
        self._running.pop(key, None)
        self.disks.forget(key)

    def _look_up(self, key: str, name: str) -> bool:
        self._running.pop(key, None)
        try:
            document = self._engine.fetch(f"/containers/{name}/json", timeout_s=NUMBERS.stats_timeout_s)
        except NotFound:
            return False
        container = RunningContainer.from_document(document)
        if container is not None:
            self._running[key] = container
        return container is not None

    def _read_from_cgroups(self, key: str, cgroup_mounts: usage.CgroupMounts) -> ExecutionStats | None:
        container = self._running.get(key)
        if container is None:
            return None
        folders = usage.find_cgroup_folders(container.pid, container.container_id, cgroup_mounts)
        stats = usage.read_cgroup_stats(folders) if folders else None
        if stats is None or stats.cpu_ns is None:
            return None
        if container.host_network:
            return stats
        received, sent = usage.read_network_counters(container.pid)
        return replace(stats, rx_bytes=received, tx_bytes=sent)

    def _read_from_engine(self, container_ids: Mapping[str, str]) -> dict[str, ExecutionStats]:
        if not container_ids:
            return {}
        with ThreadPoolExecutor(NUMBERS.stats_asked_at_once, thread_name_prefix="stats") as pool:
            futures = {
                key: pool.submit(self._fetch_stats, container_id)
                for key, container_id in container_ids.items()
            }
            try:
                return {key: stats for key, future in futures.items() if (stats := future.result())}
            except ENGINE_ERRORS:
                pool.shutdown(wait=False, cancel_futures=True)
                raise

    def _fetch_stats(self, container_id: str) -> ExecutionStats | None:
        try:
            response = self._engine.fetch(
                f"/containers/{container_id}/stats",
                params={"stream": "false", "one-shot": "true"},
                timeout_s=NUMBERS.stats_timeout_s,
            )
        except NotFound:
            return None
        return parse_engine_stats(response)


def parse_engine_stats(response: Mapping[str, Any]) -> ExecutionStats:
    """Return the figures in the engine's statistics of a container."""
    memory = response.get("memory_stats") or {}
    detail = memory.get("stats") or {}
    droppable = detail.get("total_inactive_file", detail.get("inactive_file", 0))
    cache = detail.get("total_active_file", detail.get("active_file", 0))
    networks = (response.get("networks") or {}).values()
    io = (response.get("blkio_stats") or {}).get("io_service_bytes_recursive") or ()
    limit = memory.get("limit")
    return ExecutionStats(
        read_ns=time.monotonic_ns(),
        cpu_ns=((response.get("cpu_stats") or {}).get("cpu_usage") or {}).get("total_usage"),
        ram_used_bytes=max(0, int(memory.get("usage") or 0) - int(droppable)),
        ram_cache_bytes=int(cache),
        ram_limit_bytes=int(limit) if limit and int(limit) < usage.UNLIMITED else None,
        rx_bytes=sum(int(network["rx_bytes"]) for network in networks) if networks else None,
        tx_bytes=sum(int(network["tx_bytes"]) for network in networks) if networks else None,
        read_bytes=sum(int(entry["value"]) for entry in io if str(entry["op"]).lower() == "read"),
        written_bytes=sum(int(entry["value"]) for entry in io if str(entry["op"]).lower() == "write"),
        pids=int((response.get("pids_stats") or {}).get("current") or 0),
    )


class ExternalContainers:
    """Lists the external containers of an engine. It asks for the limits of each only once, as they rarely change."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._documents: dict[tuple[str, str], Container] = {}

    def list_containers(self, node_did: str) -> list[ExternalContainer]:
        """Return the containers without the node's label. Running ones come first, with what they use."""
        with self._engine.translate_errors("listing containers", Cause.ENGINE_UNREACHABLE):
            containers = self._engine.fetch(
                "/containers/json", params={"all": "true"}, timeout_s=NUMBERS.docker_probe_timeout_s
            )
            others = [container for container in containers if _is_external(container, node_did)]
            others.sort(
                key=lambda container: (
                    container.get("State") != "running",
                    -int(container.get("Created") or 0),
                )
            )
            others = others[: NUMBERS.foreign_containers_max]
            cached = self._documents
            self._documents = {}
            for container in others:
                key = (str(container["Id"]), str(container.get("State")))
                document = cached.get(key) or self._inspect(key[0])
                if document is not None:
                    self._documents[key] = document
        cgroup_mounts = usage.read_cgroup_mounts()
        return [self._measure_container(container, cgroup_mounts) for container in others]

    def _inspect(self, container_id: str) -> Container | None:
        try:
            document: Container = self._engine.fetch(
                f"/containers/{container_id}/json", timeout_s=NUMBERS.stats_timeout_s
            )
        except NotFound:
            return None
        return document

    def _measure_container(
        self, container: ListedContainer, cgroup_mounts: usage.CgroupMounts
    ) -> ExternalContainer:
        container_id = str(container["Id"])
        key = (container_id, str(container.get("State")))
        document = self._documents.get(key)
        host = (document or {}).get("HostConfig") or {}
        running = RunningContainer.from_document(document) if document else None
        folders = usage.find_cgroup_folders(running.pid, container_id, cgroup_mounts) if running else None
        if running and folders is None:
            self._documents.pop(key)  # the container has restarted since: inspect it again next time
        started = parse_engine_time(str(((document or {}).get("State") or {}).get("StartedAt") or ""))
        created = datetime.fromtimestamp(int(container.get("Created") or 0), UTC)
        return ExternalContainer(
            container_id=container_id,
            name=next(iter(container.get("Names") or ()), container_id[:12]).lstrip("/"),
            image=str(container.get("Image") or ""),
            state=str(container.get("State") or ""),
            since=started or created,
            cpu_limit_centicores=_find_cpu_limit(host),
            ram_limit_bytes=int(host["Memory"]) if host.get("Memory") else None,
            stats=usage.read_cgroup_stats(folders) if folders else None,
            other_node=f"{LABEL}.node" in (container.get("Labels") or {}),
        )


def _is_external(container: ListedContainer, node_did: str) -> bool:
    """Say whether the container belongs neither to the node, nor to a build, nor to `doctor`."""
    builds = any(
        name.endswith(BUILD_SUFFIX) and name.startswith("/dms-") for name in container.get("Names") or ()
    )
    return (container.get("Labels") or {}).get(f"{LABEL}.node") not in (node_did, DOCTOR_NODE) and not builds


def _find_cpu_limit(host: HostConfig) -> int | None:
    """Return the CPU limit in a container's host configuration, or None without one."""
    if host.get("NanoCpus"):
        return int(host["NanoCpus"]) // 10_000_000
    if host.get("CpuQuota") and int(host["CpuQuota"]) > 0:
        return int(host["CpuQuota"]) * 100 // int(host.get("CpuPeriod") or 100_000)
    return None
