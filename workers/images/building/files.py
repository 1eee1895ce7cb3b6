"""Gives the steps of a build access to files: those of its folder and of images, and room for new ones."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Final

from workers.docker.engine import Engine
from workers.docker.rules.container import FOLDER, build_container_labels
from workers.docker.rules.documents import NewContainer, NewMount
from workers.docker.starting.volumes import create_temporary_container
from workers.executors.base import Cause
from workers.executors.order import BuildContext, ExecutionRequest
from workers.images.building.caches import BuildCaches
from workers.images.building.layer import LayerWriter
from workers.images.building.trees import FileTree, FolderTree, ImageTree
from workers.images.building.workbench import Workbench

# A container that never starts has a volume or a cache here.
MOUNT_POINT: Final = f"/{FOLDER}"
# A layer stays in memory up to this size. The secrets of an allocation are smaller.
IN_MEMORY_BYTES: Final = 8 << 20


class BuildFiles:
    """The files of one build. `caches` is None if the engine does not see the folders of this machine."""

    def __init__(
        self, engine: Engine, home: Path, request: ExecutionRequest, context: BuildContext, bench: Workbench
    ) -> None:
        self.folder = FolderTree(context)
        self.caches = (
            BuildCaches(home, request.owner_did, bench.raise_if_aborted) if engine.is_local else None
        )
        self._engine, self._home, self._request, self._bench = engine, home, request, bench

    @contextmanager
    def open_layer(self) -> Iterator[LayerWriter]:
        """Give an empty layer."""
        with tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES, dir=str(self._home)) as file:
            yield LayerWriter(file, self._bench.raise_if_aborted)

    @contextmanager
    def open_tree(self, image: str, volume: str = "") -> Iterator[FileTree]:
        """Give the files of an image, with the engine's `volume` at PLACE. Without an image, give the folder."""
        if not image:
            yield self.folder
            return
        mounts: list[NewMount] = (
            [{"Type": "volume", "Source": volume, "Target": MOUNT_POINT}] if volume else []
        )
        with ExitStack() as stack:

            @cache
            def container() -> str:
                with self._engine.translate_errors("looking for an image of the build"):
                    image_document = self._engine.client().inspect_image(image)  # type: ignore[no-untyped-call]
                has_files = (image_document.get("RootFS") or {}).get("Layers")
                return stack.enter_context(self._create_unstarted(image, *mounts)) if has_files else ""

            yield ImageTree(self._engine, container, self._bench.raise_if_aborted)

    @contextmanager
    def unpack_into_volume(self, image: str, *layers: LayerWriter) -> Iterator[str]:
        """Give a folder on the engine's machine with the entries of the layers.

        It is a volume of the engine, which can give files any owner and delete them again, even if the site cannot.
        """
        with self._create_unstarted(image, {"Type": "volume", "Target": MOUNT_POINT}) as container:
            for layer in layers:
                self._put(container, layer)
            mounted = self._engine.client().inspect_container(container)["Mounts"]
            yield next(str(mount["Source"]) for mount in mounted if mount["Destination"] == MOUNT_POINT)

    def unpack(self, image: str, layer: LayerWriter, folder: Path) -> None:
        """Let the engine put the entries of a layer into a folder of this machine."""
        with self._create_unstarted(
            image, {"Type": "bind", "Source": str(folder), "Target": MOUNT_POINT}
        ) as container:
            self._put(container, layer)

    def _put(self, container: str, layer: LayerWriter) -> None:
        if layer.size:
            self._engine.client().put_archive(container, MOUNT_POINT, layer.iter_chunks())

    @contextmanager
    def _create_unstarted(self, image: str, *mounts: NewMount) -> Iterator[str]:
        # The engine must not fill a volume with what the image has at that place: it could be a link to anywhere.
        bare: list[NewMount] = [
            {**mount, "VolumeOptions": {"NoCopy": True}} if mount["Type"] == "volume" else mount
            for mount in mounts
        ]
        document: NewContainer = {
            "Image": image,
            "Entrypoint": ["-"],
            "Labels": build_container_labels(self._request),
        }
        with (
            self._engine.translate_errors("handling the files of the build", Cause.BUILD_FAILED),
            create_temporary_container(
                self._engine, document | {"HostConfig": {"Mounts": bare, "NetworkMode": "none"}}
            ) as container_id,
        ):
            yield container_id
