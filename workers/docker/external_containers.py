"""Reads what external containers use: containers on the engine that this node did not start and never changes."""

import logging
from datetime import UTC, datetime

from docker.errors import NotFound

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.docker.rules.container import BUILD_SUFFIX
from workers.docker.rules.documents import Container, HostConfig, ListedContainer
from workers.docker.rules.state import parse_engine_time
from workers.docker.usage import RunningContainer
from workers.executors import usage
from workers.executors.base import DOCTOR_NODE, LABEL, Cause, ExternalContainer

logger = logging.getLogger(__name__)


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
