"""The images on the engine: what they share, what uses them, and which of them this site may delete."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import requests
from docker.errors import APIError, DockerException, NotFound

from capabilities.config.numbers import NUMBERS
from node.image.rules import Layer
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine, words
from workers.executors.docker.rules.documents import Image, ListedContainer
from workers.executors.order import ExecutionRequest
from workers.images import marks, records
from workers.images.access import Private
from workers.images.base import REPOSITORY
from workers.images.checks import ready
from workers.images.records import Brought, names_of

# Records that are younger may belong to an image that has just arrived.
SETTLED_S = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """An image on the engine. `containers` are those that use it and that this node did not start.

    `executions` are those of this node that run it.
    """

    image_id: str
    names: tuple[str, ...]
    digests: tuple[str, ...] = ()
    size_bytes: int
    layers: tuple[Layer, ...]
    created_at: datetime
    containers: tuple[str, ...] = ()
    executions: tuple[str, ...] = ()
    busy: bool = False
    brought: Brought | None = None


class Stock:
    """The images of one engine, as one node sees them."""

    def __init__(self, engine: Engine, node_did: str, private: Private) -> None:
        self._engine = engine
        self._node_did = node_did
        self._private = private
        self._layers: dict[str, tuple[Layer, ...]] = {}
        self._lock = threading.Lock()

    @property
    def has_news(self) -> bool:
        """Whether an image has come since the last look."""
        return self._private.news.exists()

    def look(self) -> list[Seen]:
        """Return the images of the engine, without the one that the product builds itself."""
        timeout_s = NUMBERS.docker_timeout_s
        with self._lock, self._engine.errors("listing images", Cause.ENGINE_UNREACHABLE):
            self._private.news.unlink(missing_ok=True)
            listed = self._engine.fetch("/images/json", timeout_s=timeout_s)
            containers = self._engine.fetch("/containers/json", params={"all": "true"}, timeout_s=timeout_s)
            self._forget_gone()
            self._leave_to_others(listed)
            # Without an image of the site, nobody needs to know what images share, and an engine may have hundreds.
            shared = any(records.read(self._private.folder(str(item["Id"]))) for item in listed)
            found = []
            for item in listed:
                if not any(name.startswith(REPOSITORY) for name in names_of(item)):
                    users = [one for one in containers if one["ImageID"] == item["Id"]]
                    found.append(self._seen(item, users, shared=shared))
            self._layers = {one.image_id: one.layers for one in found} if shared else {}
        return found

    def remove(self, image_id: str) -> None:
        """Delete an image that this site has pulled. ExecutorError says why it stays.

        The engine itself refuses to delete an image that a container uses.
        """
        with self._engine.errors("deleting the image", Cause.ENGINE_UNREACHABLE):
            client = self._engine.client()
            folder = self._private.folder(image_id)
            with suppress(NotFound):
                found = client.inspect_image(image_id)  # type: ignore[no-untyped-call]
                if not _ours(records.read(folder), names_of(found)):
                    raise ExecutorError(Cause.CONFINEMENT, "somebody has pulled it or named it by hand")
                try:
                    for name in (*names_of(found), *(found.get("RepoDigests") or ())):
                        with suppress(NotFound):
                            client.remove_image(name)
                    client.remove_image(image_id)
                except APIError as error:
                    if error.status_code != 409:
                        raise
                    raise ExecutorError(Cause.CONFINEMENT, words(error), transient=True) from error
            self._private.forget(image_id)
            marks.forget(self._engine, image_id)

    def pull(self, request: ExecutionRequest) -> None:
        """Pull the image of a request. ExecutorError with a named cause says why that fails."""
        ready(self._engine, request, self._private)

    def _seen(self, item: Image, users: Sequence[ListedContainer], *, shared: bool) -> Seen:
        key, names, size = str(item["Id"]), names_of(item), int(item.get("Size") or 0)
        others = [one for one in users if (one.get("Labels") or {}).get(f"{LABEL}.node") != self._node_did]
        folder = self._private.folder(key)
        if users:
            records.used(folder)
        brought = records.read(folder)
        known = self._layers.get(key, ())
        if self._engine.traits.containerd_store and sum(layer.size for layer in known) != size:
            known = ()  # it has got another platform
        return Seen(
            image_id=key,
            names=names,
            digests=tuple(one for one in item.get("RepoDigests") or () if one != "<none>@<none>"),
            size_bytes=size,
            layers=(known or self._layers_of(key, size)) if shared else (),
            created_at=datetime.fromtimestamp(int(item.get("Created") or 0), UTC),
            containers=tuple(
                next(iter(one.get("Names") or ()), str(one["Id"])[:12]).lstrip("/") for one in others
            ),
            executions=tuple(
                one["Labels"].get(f"{LABEL}.execution", "") for one in users if one not in others
            ),
            busy=bool(users),
            brought=brought if _ours(brought, names) else None,
        )

    def _layers_of(self, image_id: str, size: int) -> tuple[Layer, ...]:
        """Return the layers of an image; the whole image as one layer if the engine does not tell them."""
        try:
            client = self._engine.client()
            found = client.inspect_image(image_id)  # type: ignore[no-untyped-call]
            history = client.history(image_id)  # type: ignore[no-untyped-call]
            told = layers((found.get("RootFS") or {}).get("Layers") or (), history)
        except (DockerException, requests.RequestException, ValueError):
            told = ()
        if told and self._engine.traits.containerd_store:
            return spread(told, size)
        return told or (Layer(image_id, size),)

    def _forget_gone(self) -> None:
        """Delete the records and marks of images that the engine does not have any more."""
        settled = time.time() - SETTLED_S
        self._private.keep({str(item["Id"]) for item in records.listed(self._engine)}, before=settled)
        marks.forget_unused(self._engine)

    def _leave_to_others(self, listed: Sequence[Image]) -> None:
        """Forget that this site has pulled an image if somebody has pulled or loaded it by hand, too.

        The engine then only says that the image is up to date, and keeps no trace of it except in its events.
        """
        now = time.time()
        mark = self._private.folder("looked")
        since = mark.stat().st_mtime if mark.exists() else now
        mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        mark.touch(mode=0o600)
        if since == now:
            return
        filters = json.dumps({"type": ["image"], "event": ["pull", "load", "import"]})
        params = {"since": f"{since:.3f}", "until": f"{now:.3f}", "filters": filters}
        response = self._engine.open("GET", "/events", params=params, read_timeout_s=NUMBERS.docker_timeout_s)
        with response:
            events = [json.loads(line) for line in response.iter_lines() if line]
        for event in events:
            subject, moment = str(event["Actor"]["ID"]), event["timeNano"] / 1e9
            for item in listed:
                folder = self._private.folder(str(item["Id"]))
                names = (item["Id"], item["Id"].removeprefix("sha256:"), *names_of(item))
                record = records.read(folder) if subject in names else None
                if record and not record.pulled_at(moment):
                    records.forget(folder)


def layers(digests: Sequence[str], history: Sequence[Mapping[str, Any]]) -> tuple[Layer, ...]:
    """Return the layers that hold something, from an image's digests and its history (the newest step first).

    Engines tell the size of a layer only in the history, which also has steps without a layer. Two images share a layer
    if they have the same history up to it, and the same digests of as many layers as had a size by then.
    """
    found: list[Layer] = []
    steps: list[tuple[object, ...]] = []
    for step in reversed(history):
        size = int(step.get("Size") or 0)
        steps.append((step.get("Created"), step.get("CreatedBy"), size))
        if size:
            key = hash((tuple(digests[: len(found) + 1]), tuple(steps)))
            found.append(Layer(f"{key:x}", size))
    return tuple(found)


def spread(unpacked: Sequence[Layer], size: int) -> tuple[Layer, ...]:
    """Return the layers with their shares of an image's whole size.

    The containerd store also keeps each layer packed, and further platforms. It tells only the sum of all that.
    """
    total = sum(layer.size for layer in unpacked)
    sizes = [layer.size * size // total for layer in unpacked]
    sizes[-1] += size - sum(sizes)
    return tuple(Layer(layer.key, share) for layer, share in zip(unpacked, sizes, strict=True))


def _ours(record: Brought | None, names: Sequence[str]) -> bool:
    """Say whether only this site has pulled and named the image."""
    return record is not None and set(names) <= set(record.names)
