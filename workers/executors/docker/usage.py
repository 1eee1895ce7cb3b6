"""Measures what containers use, from their control groups if they are readable, else from the engine.

Each container is looked up on the engine only once. Later readings do not need the engine, so an engine that hangs does
not delay them.
"""

from __future__ import annotations

import logging
import os
import re
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import requests
from docker.errors import DockerException, NotFound

from capabilities.config.numbers import NUMBERS
from workers.executors import usage
from workers.executors.base import ExecutorError, Stats
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.documents import Container
from workers.executors.docker.rules.mounts import engine_volumes
from workers.executors.docker.rules.state import moment
from workers.executors.usage import Disks
from workers.storage.volume.folders import used_bytes


def written_bytes(document: Container) -> int:
    """Return the bytes that a container has written to its disk, from an inspection made with sizes.

    They include the volumes that the image declares, because the engine makes them for this container and removes them
    with it. The engine copies the image's files into such a volume, and these count only once they change. The same
    holds for files that the workload writes before the engine has recorded its start. Only a process that may read the
    engine's volumes (root) can measure them. `workers.storage.volume.services` measures named volumes.
    """
    total = int(document.get("SizeRw") or 0)
    began = moment(str((document.get("State") or {}).get("StartedAt") or ""))
    for mount in engine_volumes(document):
        source = Path(str(mount.get("Source", "")))
        if mount.get("RW") and source.is_absolute():
            total += used_bytes(source, changed_since=began.timestamp() if began else 0.0)
    return total


def fullest_folder(document: Container) -> str:
    """Return the folder to which a container has written most; an empty text if that cannot be read.

    The layer of a container and the volumes that its image declares belong to root. The answer is a folder of at most
    two names, such as /var/log.
    """
    layer = Path(_upper_folder(document) or "?")
    sizes = {
        str(mount["Destination"]): used_bytes(Path(str(mount["Source"])))
        for mount in engine_volumes(document)
    }
    for folder in _folders(layer):
        for place in (folder, *_folders(folder)):
            sizes[f"/{place.relative_to(layer)}"] = used_bytes(place)
    most = max(sizes.values(), default=0)
    # A folder has at least the size of its subfolder: the longest path that holds most of it says more.
    close = [name for name, size in sizes.items() if most and size * 10 >= most * 9]
    return max(close, key=lambda name: (name.count("/"), sizes[name]), default="")


def _upper_folder(document: Container) -> str:
    """Return where a container's own layer is. With the containerd store, only the mounts of a running one tell."""
    if named := ((document.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir"):
        return str(named)
    try:
        mounts = Path(f"/proc/{(document.get('State') or {}).get('Pid')}/mounts").read_text(errors="replace")
    except OSError:
        return ""
    found = re.search(r"^overlay / overlay \S*upperdir=([^,\s]+)", mounts, re.MULTILINE)
    return found[1] if found else ""


def _folders(place: Path) -> list[Path]:
    """Return the folders in a folder. The workload may have put links there, which are not followed."""
    try:
        with os.scandir(place) as entries:
            return [Path(entry.path) for entry in entries if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


logger = logging.getLogger(__name__)
FAULTS = (ExecutorError, DockerException, requests.RequestException, ValueError)


@dataclass(frozen=True, slots=True)
class RunningContainer:
    """The id of a running container, its first process, and whether it uses the host's network."""

    container_id: str
    pid: int
    host_network: bool = False

    @classmethod
    def of(cls, document: Container) -> RunningContainer | None:
        """Return the place of an inspected container, or None when it does not run."""
        state = document.get("State") or {}
        if not state.get("Running") or not state.get("Pid"):
            return None
        mode = (document.get("HostConfig") or {}).get("NetworkMode")
        return cls(str(document["Id"]), int(state["Pid"]), mode == "host")


class Meter:
    """Reads what containers use. It remembers the place of each, and the last measurement of its disk."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._places: dict[str, RunningContainer] = {}
        self._failing = False
        self.disks = Disks()

    def read(self, containers: Mapping[str, str]) -> dict[str, Stats]:
        """Return what each of `containers` (key to name) uses, without those that do not run or cannot be measured."""
        where = usage.mounts()
        found = {key: told for key in containers if (told := self._from_files(key, where))}
        asked: dict[str, str] = {}
        try:
            for key in [key for key in containers if key not in found]:
                if not self._look_up(key, containers[key]):
                    continue
                told = self._from_files(key, where)
                if told:
                    found[key] = told
                else:
                    asked[key] = self._places[key].container_id
            found |= self._from_engine(asked)
            self._failing = False
        except FAULTS as error:
            # Do not ask an engine again that does not answer: the other containers wait for the next turn.
            if not self._failing:
                logger.warning("measuring containers: %s", error)
            self._failing = True
        return {key: replace(told, disk_used_bytes=self.disks.last(key)) for key, told in found.items()}

    def forget(self, key: str) -> None:
        self._places.pop(key, None)
        self.disks.forget(key)

    def _look_up(self, key: str, name: str) -> bool:
        self._places.pop(key, None)
        try:
            document = self._engine.fetch(f"/containers/{name}/json", timeout_s=NUMBERS.stats_timeout_s)
        except NotFound:
            return False
        place = RunningContainer.of(document)
        if place is not None:
            self._places[key] = place
        return place is not None

    def _from_files(self, key: str, where: usage.Mounts) -> Stats | None:
        place = self._places.get(key)
        if place is None:
            return None
        folders = usage.folders_of(place.pid, place.container_id, where)
        told = usage.stats(folders) if folders else None
        if told is None or told.cpu_ns is None:
            return None
        if place.host_network:
            return told
        received, sent = usage.network(place.pid)
        return replace(told, rx_bytes=received, tx_bytes=sent)

    def _from_engine(self, asked: Mapping[str, str]) -> dict[str, Stats]:
        if not asked:
            return {}
        with ThreadPoolExecutor(NUMBERS.stats_asked_at_once, thread_name_prefix="stats") as pool:
            answers = {key: pool.submit(self._ask, container_id) for key, container_id in asked.items()}
            try:
                return {key: told for key, answer in answers.items() if (told := answer.result())}
            except FAULTS:
                pool.shutdown(wait=False, cancel_futures=True)
                raise

    def _ask(self, container_id: str) -> Stats | None:
        try:
            answer = self._engine.fetch(
                f"/containers/{container_id}/stats",
                params={"stream": "false", "one-shot": "true"},
                timeout_s=NUMBERS.stats_timeout_s,
            )
        except NotFound:
            return None
        return from_answer(answer)


def from_answer(answer: Mapping[str, Any]) -> Stats:
    """Return the figures in the engine's statistics of a container."""
    memory = answer.get("memory_stats") or {}
    detail = memory.get("stats") or {}
    droppable = detail.get("total_inactive_file", detail.get("inactive_file", 0))
    cache = detail.get("total_active_file", detail.get("active_file", 0))
    networks = (answer.get("networks") or {}).values()
    io = (answer.get("blkio_stats") or {}).get("io_service_bytes_recursive") or ()
    limit = memory.get("limit")
    return Stats(
        read_ns=time.monotonic_ns(),
        cpu_ns=((answer.get("cpu_stats") or {}).get("cpu_usage") or {}).get("total_usage"),
        ram_used_bytes=max(0, int(memory.get("usage") or 0) - int(droppable)),
        ram_cache_bytes=int(cache),
        ram_limit_bytes=int(limit) if limit and int(limit) < usage.UNLIMITED else None,
        rx_bytes=sum(int(network["rx_bytes"]) for network in networks) if networks else None,
        tx_bytes=sum(int(network["tx_bytes"]) for network in networks) if networks else None,
        read_bytes=sum(int(entry["value"]) for entry in io if str(entry["op"]).lower() == "read"),
        written_bytes=sum(int(entry["value"]) for entry in io if str(entry["op"]).lower() == "write"),
        pids=int((answer.get("pids_stats") or {}).get("current") or 0),
    )
