"""The images on the engine: what they share, what uses them, and which of them this site may delete."""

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
from node.images.rules import Layer
from workers.docker.engine import Engine, describe_api_error
from workers.docker.rules.documents import Image, ListedContainer
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images import access, records
from workers.images.access import ImageAccessStore
from workers.images.base import REPOSITORY
from workers.images.checks import ensure_image_ready
from workers.images.records import PullRecord, list_image_tags

# Records that are younger may belong to an image that has just arrived.
SETTLED_S = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineImage:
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
    brought: PullRecord | None = None


class ImageInventory:
    """The images of one engine, as one node sees them."""

    def __init__(self, engine: Engine, node_did: str, private: ImageAccessStore) -> None:
        self._engine = engine
        self._node_did = node_did
        self._private = private
        self._layers: dict[str, tuple[Layer, ...]] = {}
        self._lock = threading.Lock()

    @property
    def has_new_images(self) -> bool:
        """Whether an image has come since the last look."""
        return self._private.news.exists()

    def list_images(self) -> list[EngineImage]:
        """Return the images of the engine, without the one that the product builds itself."""
        timeout_s = NUMBERS.docker_timeout_s
        with self._lock, self._engine.translate_errors("listing images", Cause.ENGINE_UNREACHABLE):
            self._private.news.unlink(missing_ok=True)
            documents = self._engine.fetch("/images/json", timeout_s=timeout_s)
            containers = self._engine.fetch("/containers/json", params={"all": "true"}, timeout_s=timeout_s)
            self._forget_gone()
            self._disown_manual_pulls(documents)
            # Without an image of the site, nobody needs to know what images share, and an engine may have hundreds.
            shared = any(
                records.find_pull_record(self._private.get_folder(str(document["Id"])))
                for document in documents
            )
            images = []
            for document in documents:
                if not any(name.startswith(REPOSITORY) for name in list_image_tags(document)):
                    users = [container for container in containers if container["ImageID"] == document["Id"]]
                    images.append(self._build_engine_image(document, users, shared=shared))
            self._layers = {image.image_id: image.layers for image in images} if shared else {}
        return images

    def remove(self, image_id: str) -> None:
        """Delete an image that this site has pulled. ExecutorError says why it stays.

        The engine itself refuses to delete an image that a container uses.
        """
        with self._engine.translate_errors("deleting the image", Cause.ENGINE_UNREACHABLE):
            client = self._engine.client()
            folder = self._private.get_folder(image_id)
            with suppress(NotFound):
                document = client.inspect_image(image_id)  # type: ignore[no-untyped-call]
                if not _is_owned_by_site(records.find_pull_record(folder), list_image_tags(document)):
                    raise ExecutorError(Cause.CONFINEMENT, "somebody has pulled it or named it by hand")
                try:
                    for name in (*list_image_tags(document), *(document.get("RepoDigests") or ())):
                        with suppress(NotFound):
                            client.remove_image(name)
                    client.remove_image(image_id)
                except APIError as error:
                    if error.status_code != 409:
                        raise
                    raise ExecutorError(
                        Cause.CONFINEMENT, describe_api_error(error), transient=True
                    ) from error
            self._private.forget(image_id)
            access.remove_mark(self._engine, image_id)

    def pull(self, request: ExecutionRequest) -> None:
        """Pull the image of a request. ExecutorError with a named cause says why that fails."""
        ensure_image_ready(self._engine, request, self._private)

    def _build_engine_image(
        self, document: Image, users: Sequence[ListedContainer], *, shared: bool
    ) -> EngineImage:
        key, names, size = str(document["Id"]), list_image_tags(document), int(document.get("Size") or 0)
        others = [
            container
            for container in users
            if (container.get("Labels") or {}).get(f"{LABEL}.node") != self._node_did
        ]
        folder = self._private.get_folder(key)
        if users:
            records.record_use(folder)
        pull_record = records.find_pull_record(folder)
        cached_layers = self._layers.get(key, ())
        if self._engine.traits.containerd_store and sum(layer.size for layer in cached_layers) != size:
            cached_layers = ()  # it has got another platform
        return EngineImage(
            image_id=key,
            names=names,
            digests=tuple(
                digest for digest in document.get("RepoDigests") or () if digest != "<none>@<none>"
            ),
            size_bytes=size,
            layers=(cached_layers or self._fetch_layers(key, size)) if shared else (),
            created_at=datetime.fromtimestamp(int(document.get("Created") or 0), UTC),
            containers=tuple(
                next(iter(container.get("Names") or ()), str(container["Id"])[:12]).lstrip("/")
                for container in others
            ),
            executions=tuple(
                container["Labels"].get(f"{LABEL}.execution", "")
                for container in users
                if container not in others
            ),
            busy=bool(users),
            brought=pull_record if _is_owned_by_site(pull_record, names) else None,
        )

    def _fetch_layers(self, image_id: str, size: int) -> tuple[Layer, ...]:
        """Return the layers of an image; the whole image as one layer if the engine does not tell them."""
        try:
            client = self._engine.client()
            document = client.inspect_image(image_id)  # type: ignore[no-untyped-call]
            history = client.history(image_id)  # type: ignore[no-untyped-call]
            parsed_layers = parse_image_layers((document.get("RootFS") or {}).get("Layers") or (), history)
        except DockerException, requests.RequestException, ValueError:
            parsed_layers = ()
        if parsed_layers and self._engine.traits.containerd_store:
            return scale_layer_sizes(parsed_layers, size)
        return parsed_layers or (Layer(image_id, size),)

    def _forget_gone(self) -> None:
        """Delete the records and marks of images that the engine does not have any more."""
        settled = time.time() - SETTLED_S
        self._private.prune_except(
            {str(document["Id"]) for document in records.list_engine_images(self._engine)}, before=settled
        )
        access.remove_unused_marks(self._engine)

    def _disown_manual_pulls(self, documents: Sequence[Image]) -> None:
        """Forget that this site has pulled an image if somebody has pulled or loaded it by hand, too.

        The engine then only says that the image is up to date, and keeps no trace of it except in its events.
        """
        now = time.time()
        mark = self._private.get_folder("looked")
        since = mark.stat().st_mtime if mark.exists() else now
        mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        mark.touch(mode=0o600)
        if since == now:
            return
        filters = json.dumps({"type": ["image"], "event": ["pull", "load", "import"]})
        params = {"since": f"{since:.3f}", "until": f"{now:.3f}", "filters": filters}
        response = self._engine.open_stream(
            "GET", "/events", params=params, read_timeout_s=NUMBERS.docker_timeout_s
        )
        with response:
            events = [json.loads(line) for line in response.iter_lines() if line]
        for event in events:
            subject, moment = str(event["Actor"]["ID"]), event["timeNano"] / 1e9
            for document in documents:
                folder = self._private.get_folder(str(document["Id"]))
                names = (document["Id"], document["Id"].removeprefix("sha256:"), *list_image_tags(document))
                record = records.find_pull_record(folder) if subject in names else None
                if record and not record.was_pulled_at(moment):
                    records.delete_pull_record(folder)


def parse_image_layers(digests: Sequence[str], history: Sequence[Mapping[str, Any]]) -> tuple[Layer, ...]:
    """Return the layers that hold something, from an image's digests and its history (the newest step first).

    Engines tell the size of a layer only in the history, which also has steps without a layer. Two images share a layer
    if they have the same history up to it, and the same digests of as many layers as had a size by then.
    """
    sized_layers: list[Layer] = []
    steps: list[tuple[object, ...]] = []
    for step in reversed(history):
        size = int(step.get("Size") or 0)
        steps.append((step.get("Created"), step.get("CreatedBy"), size))
        if size:
            key = hash((tuple(digests[: len(sized_layers) + 1]), tuple(steps)))
            sized_layers.append(Layer(f"{key:x}", size))
    return tuple(sized_layers)


def scale_layer_sizes(unpacked: Sequence[Layer], size: int) -> tuple[Layer, ...]:
    """Return the layers with their shares of an image's whole size.

    The containerd store also keeps each layer packed, and further platforms. It tells only the sum of all that.
    """
    total = sum(layer.size for layer in unpacked)
    sizes = [layer.size * size // total for layer in unpacked]
    sizes[-1] += size - sum(sizes)
    return tuple(Layer(layer.key, share) for layer, share in zip(unpacked, sizes, strict=True))


def _is_owned_by_site(record: PullRecord | None, names: Sequence[str]) -> bool:
    """Say whether only this site has pulled and named the image."""
    return record is not None and set(names) <= set(record.names)
