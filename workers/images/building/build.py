"""Gives an allocation the image that this node builds from the folder of its owner.

The image has a name that only the site gives, and belongs to its owner alone. It is used again as long as the folder
and everything else that the ensemble says about it are the same.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.build import DOCKERFILE, DOCKERFILE_MAX_BYTES
from deployments.ensemble.workload.model import Workload
from deployments.images.dockerfile import DockerfileError
from deployments.rules.images import ALWAYS, PinnedImage, derive_image_name, list_digest_references
from deployments.rules.progress import Progress, build_image_progress
from deployments.secrets.rules.registries import find_workload_login
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.firewall.firewall import Firewall
from workers.images import records
from workers.images.access import ImageAccessStore
from workers.images.building.files import BuildFiles
from workers.images.building.log import BuildLog
from workers.images.building.steps import DockerfileInterpreter
from workers.images.building.workbench import Workbench, prune_step_cache
from workers.images.checks import find_engine_image

WAIT_S: Final = 0.5

# Returns the engine's document of an image that the owner of a request may use.
ImageProvider = Callable[[ExecutionRequest], Image]


class ImageBuilder:
    """Builds the images of one node."""

    def __init__(
        self, engine: Engine, firewall: Firewall, home: Path, private: ImageAccessStore, obtain: ImageProvider
    ) -> None:
        self._engine = engine
        self._firewall = firewall
        self._home = home
        self._private = private
        self._obtain = obtain
        self._running: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
        self._progress: dict[str, str] = {}  # of the running builds, for those who wait for them

    def ensure_built(self, request: ExecutionRequest, log: BuildLog) -> tuple[ExecutionRequest, Image]:
        """Return the request with its image, and the engine's document of it. ExecutorError says why there is none."""
        owner = {"owner": request.owner_did, "deployment": request.deployment_id}
        name = derive_image_name(request.workload, node=request.node_did, **owner)
        with self._hold_build_lock(name, request) as building:
            image = find_engine_image(self._engine, name) or self._build(building, name, log)
        # The name is the owner's alone, so it stands in for a record that was lost.
        self._private.grant(str(image["Id"]), request.owner_did)
        folder = self._private.get_folder(str(image["Id"]))
        records.record_use(folder)
        return replace(
            request, workload=replace(request.workload, image=name), image=records.load_build_record(folder)
        ), image

    @contextmanager
    def _hold_build_lock(self, name: str, request: ExecutionRequest) -> Iterator[ExecutionRequest]:
        """Let copies of a service wait for the first of them, which builds their image, and show them its progress."""

        def publish_progress(progress: str | Progress) -> None:
            self._progress[name] = str(progress)
            request.progress(progress)

        lock = self._running[name]
        while not lock.acquire(timeout=WAIT_S):
            if request.cancelled():
                raise ExecutorError(Cause.STOPPED, "cancelled while another service was building its image")
            request.progress(self._progress.get(name, ""))
        try:
            yield replace(request, progress=publish_progress)
        finally:
            self._progress.pop(name, None)
            lock.release()

    def _build(self, request: ExecutionRequest, name: str, log: BuildLog) -> Image:
        context, build = request.context, request.workload.build
        if context is None or build is None:
            raise ExecutorError(Cause.BUILD_FAILED, "this executor gets no folder")
        context.fetch()
        log.write(f"building {request.workload.image}\n")
        request.progress(build_image_progress())

        bases: set[str] = set()

        def resolve(image: str, platform: str) -> str:
            with bench.pause_clock():
                document = self._obtain(_build_base_request(request, image, platform))
            if "@" not in image:  # only a tag can move
                bases.update(list_digest_references(image, document.get("RepoDigests") or ()))
            return str(document["Id"])

        path = build.dockerfile or DOCKERFILE
        began = time.time()
        bench = Workbench(self._engine, self._firewall, self._home, request, context, log)
        files = BuildFiles(self._engine, self._home, request, context, bench)
        steps = DockerfileInterpreter(bench, files, request, "/".join(self._engine.platform), resolve)
        try:
            text = build.dockerfile_inline or context.read(path)
            if text is None:
                raise DockerfileError(
                    f"the folder has no such file of at most {DOCKERFILE_MAX_BYTES >> 10} KiB"
                )
            image = steps.run(text if isinstance(text, str) else text.decode(errors="replace"))
            repository, _, tag = name.rpartition(":")
            with self._engine.translate_errors("naming its image"):
                self._engine.client().tag(image, repository, tag)
        except (DockerfileError, Refusal) as error:
            message = f"{path}: {error.detail if isinstance(error, Refusal) else error}"
            log.write(f"{message}\n")
            raise ExecutorError(Cause.BUILD_FAILED, message) from None
        except ExecutorError as error:
            log.write(f"{error.detail}\n")
            raise
        finally:
            self._record_images(request, bench.made, (began, time.time()))
        document = find_engine_image(self._engine, name)
        if document is None:
            raise ExecutorError(Cause.IMAGE_MISSING, "the image vanished after its build", transient=True)
        records.record_build(
            self._private.get_folder(str(document["Id"])),
            PinnedImage(str(document["Id"]), tuple(sorted(bases))),
        )
        context.drop()
        prune_step_cache(self._home)
        return document

    def _record_images(
        self, request: ExecutionRequest, image_ids: list[str], times: tuple[float, float]
    ) -> None:
        """Record the new images, so that the site counts them, and deletes them when nothing uses them.

        Further stages, and what a failed build leaves behind, are images without a name.
        """
        for key in image_ids:
            if (document := find_engine_image(self._engine, key)) is not None:
                self._private.grant(str(document["Id"]), request.owner_did)
                records.record_pull(
                    self._private.get_folder(str(document["Id"])), document, None, request, times
                )


def _build_base_request(request: ExecutionRequest, image: str, platform: str) -> ExecutionRequest:
    """Return the request for an image on which the build rests. Only one registry gets the login."""
    built = request.workload
    workload = Workload(
        image=image,
        platform=platform or built.platform,
        pull_policy=ALWAYS if built.build and built.build.pull else built.pull_policy,
        registry_login=find_workload_login(built, image),
    )
    return replace(request, workload=workload)
