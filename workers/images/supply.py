"""Gives a request its image: one from a registry, one that the node builds for the owner, or the product's own."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from deployments.rules.images import ALWAYS, NEVER, PinnedImage, list_digest_references
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.firewall.firewall import Firewall
from workers.images import records
from workers.images.access import ImageAccessStore, ImageDenial, find_image_denial
from workers.images.base import REPOSITORY
from workers.images.building.build import ImageBuilder
from workers.images.building.log import BuildLog
from workers.images.checks import ensure_image_ready, find_engine_image
from workers.images.platforms import choose_image_platform, inspect_image_for_platform


class ImageSupplier:
    """The images of one executor. `make_own` brings the product's image, whose name is `own`, up to date."""

    def __init__(
        self,
        engine: Engine,
        firewall: Firewall,
        home: Path,
        private: ImageAccessStore,
        *,
        own: str,
        make_own: Callable[[ExecutionRequest], None],
    ) -> None:
        self._engine = engine
        self._private = private
        self._builder = ImageBuilder(engine, firewall, home, private, self._obtain_base_image)
        self._own = own
        self._make_own = make_own
        self._own_checked = False

    def provide(
        self, request: ExecutionRequest, log: BuildLog, *, prepared: bool = False
    ) -> tuple[ExecutionRequest, Image]:
        """Return the request with the name of its image, and the engine's document of it; none of the product's own.

        `prepared`: the registry has been asked for this attempt, so it is asked again only if the image is gone.
        """
        if request.workload.build:
            return self._builder.ensure_built(request, log)
        name = request.workload.image
        if name == self._own and not self._own_checked:
            # This replaces an image that an older release made, or that holds older programs of the machine.
            self._make_own(request)
            self._own_checked = True
        if pinned := self._find_pinned_image(request):
            image = pinned
        elif prepared and request.workload.pull_policy == ALWAYS:
            image = self._ensure_allowed(replace(request, workload=replace(request.workload, pull_policy="")))
        else:
            image = self._ensure_allowed(request)
        # The name may mean another image: its tag has moved, or a guest must not get the owner's image of that name.
        if image and (pinned or request.is_guest):
            moved = (find_engine_image(self._engine, name) or {}).get("Id") != image["Id"]
            request = replace(request, image_id=str(image["Id"]) if moved else "")
        ran = PinnedImage(
            str(image.get("Id") or ""), list_digest_references(name, image.get("RepoDigests") or ())
        )
        return replace(request, image=ran), image

    def _find_pinned_image(self, request: ExecutionRequest) -> Image | None:
        """Return the image that the request has to run: from the engine, or else by its digest from the registry."""
        platform = choose_image_platform(self._engine, request.workload)
        image_id = request.image.image_id
        image = find_engine_image(self._engine, image_id, platform) if image_id else None
        if image and not self._lacks_offer(image, request):
            records.record_use(self._private.get_folder(image_id))
            return image
        for source in request.image.sources:
            policy = NEVER if request.workload.pull_policy == NEVER else ""
            try:
                return self._ensure_allowed(
                    replace(request, workload=replace(request.workload, image=source, pull_policy=policy))
                )
            except ExecutorError as error:
                if error.cause not in (
                    Cause.CONFINEMENT,
                    Cause.IMAGE_MISSING,
                    Cause.IMAGE_UNAUTHORIZED,
                    Cause.REGISTRY_UNREACHABLE,
                ):
                    raise
        return None

    def _lacks_offer(self, image: Image, request: ExecutionRequest) -> bool:
        """Say whether a guest needs an offer for an image. That of an earlier start may have been withdrawn."""
        return (
            request.is_guest
            and find_image_denial(self._engine, image, request, self._private) is ImageDenial.NOT_OFFERED
        )

    def obtain(self, request: ExecutionRequest) -> None:
        """Get an image that the engine misses although it was provided."""
        if request.workload.image.startswith(REPOSITORY):
            self._make_own(request)
        else:
            ensure_image_ready(self._engine, request, self._private)

    def _ensure_allowed(self, request: ExecutionRequest) -> Image:
        """Return the engine's document of an image that the owner may use; nothing for the product's own."""
        name = request.workload.image
        # Some engines find an image by its digest alone, whatever the name before it is.
        own = name.startswith(REPOSITORY) and "@" not in name
        return {} if own else ensure_image_ready(self._engine, request, self._private)

    def _obtain_base_image(self, request: ExecutionRequest) -> Image:
        """Return the engine's document of an image on which a build rests."""
        if usable := self._ensure_allowed(request):
            return usable
        self._make_own(request)
        with self._engine.translate_errors("looking for the image"):
            return inspect_image_for_platform(self._engine, request.workload.image, None)
