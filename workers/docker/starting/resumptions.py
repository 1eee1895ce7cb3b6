"""Starts the next attempt of an allocation in the container of the attempt before, so that its files stay.

The container gets the name of the new execution. Its labels cannot change and its log goes on, so a small file with
that name says whose it is now and where the new attempt begins. Its GPUs, ports and secrets cannot change either:
for others, `file_copier` brings its files into a new container.
"""

import hashlib
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from docker.errors import APIError

from capabilities.rules.atomic_files import write_atomically
from deployments.logs.rules.query import LogQuery
from node.allowances.rules import DEFAULT_RIGHTS
from workers.docker import logs
from workers.docker.engine import Engine
from workers.docker.rules.container import HELPER_EXECUTOR, KEPT, KEPT_EXTRAS, format_container_name
from workers.docker.rules.documents import Container, ListedContainer
from workers.executors.base import EXECUTOR, LABEL, NOTES, ExecutorError
from workers.executors.order import ExecutionRequest

EXECUTION = f"{LABEL}.execution"
EPOCH = datetime.fromtimestamp(0, UTC)
# The two streams of a log may be slightly out of order, so the latest time is among its last few lines.
LAST_LINES = 20
# The second state is Podman's.
UNSTARTED = ("created", "initialized")
FILES_LOST = "it has a new container without the files of the one before, which the container engine has lost"


@dataclass(frozen=True, slots=True)
class ResumedAttempt:
    """An attempt in an older container: when that container was started last, and when its log had ended."""

    execution_id: str
    started_before: str
    log_after_ns: int


@dataclass(frozen=True, slots=True)
class PreviousContainer:
    """The remains of the attempt before.

    `resumed` is a container that has the attempt's name now. `source` is one whose files a new container needs.
    `lost`: the files are gone.
    """

    resumed: Container | None = None
    source: Container | None = None
    lost: bool = False


def fingerprint_container(request: ExecutionRequest, *surroundings: object) -> str:
    """Return a digest of what a container cannot change once it exists."""
    mounts = sorted((str(mount.source), mount.destination, mount.read_only) for mount in request.mounts)
    fixed_options = (
        request.workload.document(),
        request.ports,
        request.hosts,
        request.scripts,
        request.covers.pairs,
    )
    if request.default_rights:  # the digests of containers with tight rights stay those of earlier releases
        surroundings += (DEFAULT_RIGHTS,)
    text = json.dumps([fixed_options, request.dns_name, mounts, surroundings], sort_keys=True, default=repr)
    return hashlib.sha256(text.encode()).hexdigest()


def digest_extras(extras: Sequence[str]) -> str:
    """Return the value of the label KEPT_EXTRAS."""
    return hashlib.sha256(json.dumps(sorted(extras)).encode()).hexdigest() if extras else ""


class Resumptions:
    """The containers of a node that serve a later attempt than the one for which they were created.

    `forget` drops what the executor has stored about an execution.
    """

    def __init__(self, engine: Engine, node_did: str, folder: Path, forget: Callable[[str], None]) -> None:
        self._engine = engine
        self._node_did = node_did
        self._folder = folder
        self._forget = forget

    def find_attempt(self, name: str) -> ResumedAttempt | None:
        """Return the attempt that the container of this name serves; None if that is the one in its labels."""
        try:
            return ResumedAttempt(**json.loads((self._folder / name.lstrip("/")).read_text()))
        except OSError, ValueError:
            return None

    def drop(self, name: str) -> None:
        """Forget the attempt of a container that is gone or has another name."""
        (self._folder / name).unlink(missing_ok=True)

    def resolve_execution_id(self, name: str, labels: Mapping[str, str]) -> str:
        """Return the execution that a container serves now."""
        resumed = self.find_attempt(name)
        return resumed.execution_id if resumed else str(labels.get(EXECUTION, ""))

    def identify_listed_container(self, document: ListedContainer) -> str:
        """Return the execution of a container in the engine's list.

        A container whose file is lost, as after a restore, gets its first name again. Nobody would find it otherwise.
        """
        name, labels = str((document.get("Names") or [""])[0]).lstrip("/"), document.get("Labels") or {}
        execution_id = self.resolve_execution_id(name, labels)
        own = labels.get(f"{LABEL}.node") == self._node_did
        if own and KEPT in labels and name != (first := format_container_name(self._node_did, execution_id)):
            with self._engine.translate_errors("renaming the container"), suppress(APIError):
                self._engine.client().rename(name, first)
        return execution_id

    def find_log_start(self, name: str) -> datetime | None:
        """Return the time at which the log of the container's present attempt begins; None for all of it."""
        resumed = self.find_attempt(name)
        return EPOCH + timedelta(microseconds=resumed.log_after_ns // 1000 + 1) if resumed else None

    def apply_current_attempt(self, document: Container) -> Container:
        """Return an inspected container as if it had been created for its present attempt."""
        if resumed := self.find_attempt(str(document.get("Name", ""))):
            labels = document["Config"]["Labels"]
            labels |= {
                EXECUTION: resumed.execution_id,
                NOTES: labels.get(NOTES, "").replace(FILES_LOST, "").strip(),
            }
            if document["State"].get("StartedAt") == resumed.started_before:
                document["State"] = {"Status": "created"}
        return document

    def take_over(
        self, request: ExecutionRequest, build_labels: Callable[[str], Mapping[str, str]]
    ) -> PreviousContainer:
        """Give the execution the container that ran last if its digests still fit, and otherwise its files.

        `build_labels` gets the id of that container's image, and returns the labels with the required digests.
        Remove the allocation's other containers. One that never started may have only a part of the files.
        """
        name, containers = (
            f"/{format_container_name(self._node_did, request.execution_id)}",
            self._list_kept_containers(request),
        )
        own = next((kept for kept in containers if name in kept["Names"]), None)
        ran = [
            kept
            for kept in containers
            if kept["State"] not in UNSTARTED or self.find_attempt(kept["Names"][0])
        ]
        last = max(ran, key=lambda kept: int(kept["Labels"][f"{LABEL}.attempt"]), default=None)
        # With a container of its own, a worker before this one came further.
        if last is None or own in ran:
            self._remove_all(containers, but=own)
            return PreviousContainer()
        if last["State"] in ("dead", "removing"):
            self._remove_all(containers, but=None)
            return PreviousContainer(lost=True)
        self._remove_all(containers, but=last)
        client = self._engine.client()
        if last["State"] in ("running", "paused", "stopping"):
            client.stop(last["Id"], timeout=0)  # its attempt was given up while the node was lost
        container = client.inspect_container(last["Id"])
        labels = build_labels(container["Image"])
        if any(last["Labels"].get(label, "") != labels.get(label) for label in (KEPT, KEPT_EXTRAS)):
            return PreviousContainer(source=container)
        self._rename(container, request.execution_id)
        self._forget(self.resolve_execution_id(last["Names"][0], last["Labels"]))
        return PreviousContainer(resumed=container)

    def restore_original_name(self, container: Container) -> None:
        """Give a resumed container its first name again, so that a new one can have the attempt and its files."""
        first_name = format_container_name(self._node_did, container["Config"]["Labels"][EXECUTION])
        with self._engine.translate_errors("renaming the container"):
            self._engine.client().rename(container["Id"], first_name)
        self.drop(container["Name"].lstrip("/"))

    def remove_predecessor(self, source: Container) -> None:
        """Remove a container whose successor has started. If that fails, the next attempt does it."""
        with suppress(APIError, ExecutorError, OSError):
            self._remove(
                {"Id": source["Id"], "Names": [source["Name"]], "Labels": source["Config"]["Labels"]}
            )

    def _list_kept_containers(self, request: ExecutionRequest) -> list[ListedContainer]:
        label_filters = [
            f"{LABEL}.node={self._node_did}",
            f"{LABEL}.allocation={request.allocation_id}",
            KEPT,
        ]
        return list(self._engine.client().containers(all=True, filters={"label": label_filters}))

    def _remove_all(self, containers: Sequence[ListedContainer], *, but: ListedContainer | None) -> None:
        for container in containers:
            if container is not but:
                self._remove(container)

    def clear(self, deployment_id: str, kept: Sequence[str]) -> None:
        """Remove the containers of an ended deployment that waited for an attempt, or through which files passed.

        Those of the allocations `kept` stay.
        """
        label_filters = [f"{LABEL}.node={self._node_did}", f"{LABEL}.deployment={deployment_id}"]
        with self._engine.translate_errors("removing the deployment's containers"):
            for container in self._engine.client().containers(all=True, filters={"label": label_filters}):
                labels = container["Labels"]
                waited = KEPT in labels and labels.get(f"{LABEL}.allocation") not in kept
                if container["State"] in ("created", "exited") and (
                    waited or labels.get(EXECUTOR) == HELPER_EXECUTOR
                ):
                    self._remove(container)

    def _remove(self, container: ListedContainer) -> None:
        try:
            self._engine.client().remove_container(container["Id"], v=True, force=True)
        except APIError as error:
            if error.status_code not in (404, 409):  # gone, or being removed
                raise
        self._forget(self.resolve_execution_id(container["Names"][0], container["Labels"]))

    def _rename(self, container: Container, execution_id: str) -> None:
        client, name = self._engine.client(), format_container_name(self._node_did, execution_id)
        last = logs.read_engine_log(
            self._engine, container["Id"], LogQuery(tail=LAST_LINES, timestamps=True), lambda: False
        )
        after_ns = max((at_ns for pieces in last for at_ns, _, _ in pieces), default=0)
        started = str(container["State"]["StartedAt"])
        self._folder.mkdir(parents=True, exist_ok=True)
        write_atomically(
            self._folder / name, json.dumps(asdict(ResumedAttempt(execution_id, started, after_ns)))
        )
        client.rename(container["Id"], name)
