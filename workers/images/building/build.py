"""Gives an allocation the image that this node builds from the folder of its owner.

The image has a name that only the site gives, and belongs to its owner alone. It is used again as long as the folder
and everything else that the ensemble says about it are the same.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.workload.build import DOCKERFILE, DOCKERFILE_MAX_BYTES
from deployments.spec.ensemble.workload.model import Workload
from deployments.storage.image.rules import ALWAYS, PinnedImage, derive_image_name, list_digest_references
from deployments.storage.secret.rules.registries import find_workload_login
from workers.executors.base import BUILDING, Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.dockerfile import Unbuildable
from workers.executors.docker.rules.documents import Image
from workers.executors.order import ExecutionRequest
from workers.images import records
from workers.images.access import Private
from workers.images.building.files import Files
from workers.images.building.log import BuildLog
from workers.images.building.steps import Steps
from workers.images.building.workbench import Workbench, forget_unused
from workers.images.checks import look
from workers.network.firewall.firewall import Firewall

WAIT_S: Final = 0.5

# Returns the engine's document of an image that the owner of a request may use.
Obtain = Callable[[ExecutionRequest], Image]


class Builder:
    """Builds the images of one node."""

    def __init__(
        self, engine: Engine, firewall: Firewall, home: Path, private: Private, obtain: Obtain
    ) -> None:
        self._engine = engine
        self._firewall = firewall
        self._home = home
        self._private = private
        self._obtain = obtain
        self._running: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)

    def built(self, request: ExecutionRequest, log: BuildLog) -> tuple[ExecutionRequest, Image]:
        """Return the request with its image, and the engine's document of it. ExecutorError says why there is none."""
        owner = {"owner": request.owner_did, "deployment": request.deployment_id}
        name = derive_image_name(request.workload, node=request.node_did, **owner)
        with self._alone(name, request):
            image = look(self._engine, name) or self._build(request, name, log)
        # The name is the owner's alone, so it stands in for a record that was lost.
        self._private.note(str(image["Id"]), request.owner_did)
        folder = self._private.folder(str(image["Id"]))
        records.used(folder)
        return replace(
            request, workload=replace(request.workload, image=name), image=records.built(folder)
        ), image

    @contextmanager
    def _alone(self, name: str, request: ExecutionRequest) -> Iterator[None]:
        """Let copies of a service wait for the first of them, which builds their image."""
        lock = self._running[name]
        while not lock.acquire(timeout=WAIT_S):
            if request.cancelled():
                raise ExecutorError(
                    Cause.STOPPED, "cancelled while another allocation was building its image"
                )
        try:
            yield
        finally:
            lock.release()

    def _build(self, request: ExecutionRequest, name: str, log: BuildLog) -> Image:
        context, build = request.context, request.workload.build
        if context is None or build is None:
            raise ExecutorError(Cause.BUILD_FAILED, "this executor gets no folder")
        context.fetch()
        log.write(f"building {request.workload.image}\n")
        request.progress(BUILDING)

        bases: set[str] = set()

        def resolve(image: str, platform: str) -> str:
            found = self._obtain(_base(request, image, platform))
            if "@" not in image:  # only a tag can move
                bases.update(list_digest_references(image, found.get("RepoDigests") or ()))
            return str(found["Id"])

        path = build.dockerfile or DOCKERFILE
        began = time.time()
        bench = Workbench(self._engine, self._firewall, self._home, request, context, log)
        files = Files(self._engine, self._home, request, context, bench)
        steps = Steps(bench, files, request, "/".join(self._engine.platform), resolve)
        try:
            text = build.dockerfile_inline or context.read(path)
            if text is None:
                raise Unbuildable(f"the folder has no such file of at most {DOCKERFILE_MAX_BYTES >> 10} KiB")
            image = steps.run(text if isinstance(text, str) else text.decode(errors="replace"))
            repository, _, tag = name.rpartition(":")
            with self._engine.errors("naming its image"):
                self._engine.client().tag(image, repository, tag)
        except (Unbuildable, Refusal) as fault:
            said = f"{path}: {fault.detail if isinstance(fault, Refusal) else fault}"
            log.write(f"{said}\n")
            raise ExecutorError(Cause.BUILD_FAILED, said) from None
        except ExecutorError as fault:
            log.write(f"{fault.detail}\n")
            raise
        finally:
            self._note(request, bench.made, (began, time.time()))
        found = look(self._engine, name)
        if found is None:
            raise ExecutorError(Cause.IMAGE_MISSING, "the image vanished after its build", transient=True)
        records.note_built(
            self._private.folder(str(found["Id"])), PinnedImage(str(found["Id"]), tuple(sorted(bases)))
        )
        context.drop()
        forget_unused(self._home)
        return found

    def _note(self, request: ExecutionRequest, made: list[str], times: tuple[float, float]) -> None:
        """Record the new images, so that the site counts them, and deletes them when nothing uses them.

        Further stages, and what a failed build leaves behind, are images without a name.
        """
        for key in made:
            if (found := look(self._engine, key)) is not None:
                self._private.note(str(found["Id"]), request.owner_did)
                records.note(self._private.folder(str(found["Id"])), found, None, request, times)


def _base(request: ExecutionRequest, image: str, platform: str) -> ExecutionRequest:
    """Return the request for an image on which the build rests. Only one registry gets the login."""
    built = request.workload
    workload = Workload(
        image=image,
        platform=platform or built.platform,
        pull_policy=ALWAYS if built.build and built.build.pull else built.pull_policy,
        registry_login=find_workload_login(built, image),
    )
    return replace(request, workload=workload)
