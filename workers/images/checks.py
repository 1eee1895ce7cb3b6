"""Checks before a container is created: its image is present, its owner may use it, and it runs on this machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Literal, NoReturn

from django.conf import settings
from docker.errors import NotFound
from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import parse_platform_architecture
from deployments.storage.image.rules import ALWAYS, BUILT, ID, NEVER
from node.machine.rules.engines import TAGS
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.documents import Image
from workers.executors.order import ExecutionRequest
from workers.images import marks, records
from workers.images.access import EVERYBODY, Denial, Private, denial, is_built
from workers.images.exchange import asked
from workers.images.guests import demand_open_registry
from workers.images.logins import NOBODY, Login, operators, own
from workers.images.platforms import EMULATORS, chosen, inspected, misfit, platform_of
from workers.images.pull import pull
from workers.images.rules import failure


def ready(engine: Engine, request: ExecutionRequest, private: Private) -> Image:
    """Make sure that the image is present, allowed and suitable, and return the engine's document of it.

    ExecutorError with a named cause says what is wrong.

    * `pull_policy` says when to ask the registry: `always`, `never`, or by default only for a missing image.
    * When a registry gave an image only to a login, each further owner must pull it once with their own login.
    * People of this site use the login of the machine's operator (`docker login`). Workloads of other sites bring
      their own, and get images only from public registries and those that the operator has named.
    """
    image, policy = request.workload.image, request.workload.pull_policy
    found = look(engine, image, chosen(engine, request.workload))
    platform = request.workload.platform
    denied = denial(engine, found, request, private) if found else None
    if (
        found
        and denied
        and str(found["Id"]).removeprefix("sha256:").startswith(image.removeprefix("sha256:"))
    ):
        found = denied = None  # so that nobody finds out the ids of others' images, digit by digit
    if found is None and ID.fullmatch(image):
        hint = "an image that was built or loaded by hand needs a name: docker tag ID NAME"
        raise ExecutorError(Cause.IMAGE_MISSING, f"you have no image {image} on this machine; {hint}")
    if image.startswith(BUILT) and (found is None or denied):
        raise ExecutorError(Cause.IMAGE_MISSING, f"you have built no image {image} on this machine")
    if found is None or not _is_for(found, platform):
        if policy == NEVER:
            which = f" for {platform}" if found else ""
            detail = f"image {image}{which} is not on this machine, and pull_policy is never"
            raise ExecutorError(Cause.IMAGE_MISSING, detail)
        found = _pulled(engine, request, private)
    elif denied:
        found = _asked_for(denied, engine, request, private)
    elif policy == ALWAYS:
        found = _pulled(engine, request, private)
    # The kernel of a remote engine is not visible from here.
    emulators = EMULATORS if engine.address.startswith("unix://") else None
    if why := misfit(found, engine.platform, emulators):
        hint = "name an image for this machine, or ask for another machine (resources.cpu.architecture)"
        raise ExecutorError(Cause.START_FAILED, f"image {image} does not run here: {why}; {hint}")
    records.used(private.folder(str(found["Id"])))
    return found


def _is_for(found: Image, platform: str) -> bool:
    """Say whether an image is for the platform. Without the containerd store, a name has only one."""
    wanted = parse_platform_architecture(platform)
    return not wanted or platform_of(None, found.get("Architecture"))[1] == wanted


def _asked_for(denied: Denial, engine: Engine, request: ExecutionRequest, private: Private) -> Image:
    """Ask the registry whether the owner may use an image that is already here, and return what it delivers."""
    here = f"image {request.workload.image} is on this machine, but {denied.value}"
    if request.workload.pull_policy == NEVER:
        raise ExecutorError(Cause.IMAGE_UNAUTHORIZED, f"{here}, and pull_policy is never")
    try:
        return _pulled(engine, request, private)
    except ExecutorError as error:
        if error.cause is Cause.STOPPED:
            raise
        raise ExecutorError(error.cause, f"{here}; {error.detail}", transient=error.transient) from error


def _pulled(engine: Engine, request: ExecutionRequest, private: Private) -> Image:
    """Pull the image with the login that applies to its owner, and record who may use it."""
    image, login = request.workload.image, _login(request)
    if request.of_other_site:
        demand_open_registry(image, settings.GUEST_REGISTRIES)
    request.progress("image 0 %")
    # Docker pulls a digest that it already knows without asking the registry.
    if "@" in image and TAGS not in engine.traits.limitations:
        _demand_manifest(engine, image, login, request.cancelled, NUMBERS.docker_timeout_s)
    before, began = records.listed(engine), time.time()
    with marks.pulling(engine, image, before):
        pull(
            engine,
            image,
            timeout_s=NUMBERS.docker_pull_timeout_s,
            progress=request.progress,
            cancelled=request.cancelled,
            too_large=request.too_large,
            login=login,
            platform=request.workload.platform,
        )
        ended = time.time()
        request.progress("image 100 %")
        found = look(engine, image, chosen(engine, request.workload))
        if found is None:
            detail = "the image vanished after it was obtained"
            raise ExecutorError(Cause.IMAGE_MISSING, detail, transient=True)
        image_id = str(found["Id"])
        earlier = next((item for item in before if item["Id"] == image_id), None)
        denied = denial(engine, earlier, request, private) if earlier else None
        if earlier and denied and is_built(earlier, denied):
            _disown(engine, found, earlier)
        if not login.header or _public(engine, image, request.cancelled):
            private.note(image_id, EVERYBODY)
        # A pull does not take an image away from the others if the machine's owner has put it there.
        elif earlier is None or denied:
            marks.put(engine, image_id)
            private.note(image_id, request.owner_did)
    records.note(private.folder(image_id), found, earlier, request, (began, ended))
    return found


def _disown(engine: Engine, found: Image, earlier: Image) -> NoReturn:
    """Take the names of a pull away from an image that somebody else has built here, and refuse it.

    The engine downloads nothing if a manifest names an id that it has, so any registry can claim any image.
    """
    keys: tuple[Literal["RepoTags", "RepoDigests"], ...] = ("RepoTags", "RepoDigests")
    for key in keys:
        for name in set(found.get(key) or ()) - set(earlier.get(key) or ()):
            with engine.errors(f"removing the name {name}"), suppress(NotFound):
                engine.client().remove_image(name, force=True, noprune=True)
    raise ExecutorError(
        Cause.IMAGE_UNAUTHORIZED, "its registry names an image that was built here for another"
    )


def _login(request: ExecutionRequest) -> Login:
    repository, _ = parse_repository_tag(request.workload.image)
    return own(request.workload) or (NOBODY if request.for_other_site else operators(repository))


def look(engine: Engine, image: str, platform: str | None = None) -> Image | None:
    """Return the engine's document of an image, or None when the engine does not have it."""
    with engine.errors(f"looking for {image}"):
        try:
            return inspected(engine, image, platform)
        except NotFound:
            return None


def digest_now(engine: Engine, workload: Workload) -> str:
    """Return the digest that its registry has for the image of an execution of this site. Nothing is pulled."""
    engine.demand(TAGS)
    image = workload.image
    login = own(workload) or operators(parse_repository_tag(image)[0])
    return _demand_manifest(engine, image, login, lambda: False, NUMBERS.docker_public_s)


def _public(engine: Engine, image: str, cancelled: Callable[[], bool]) -> bool:
    """Say whether the registry returns the manifest of the image without a login, within `docker_public_s`."""
    with suppress(ExecutorError):
        _demand_manifest(engine, image, NOBODY, cancelled, NUMBERS.docker_public_s)
        return True
    return False


def _demand_manifest(
    engine: Engine, image: str, login: Login, cancelled: Callable[[], bool], within_s: float
) -> str:
    """Return the digest of the image's manifest; ExecutorError unless the registry gives that to the login in time."""
    until = time.monotonic() + within_s
    with engine.errors(f"asking for the manifest of {image}"):
        for answer in asked(
            engine,
            "GET",
            f"/distribution/{image}/json",
            headers=login.headers,
            stopped=lambda: time.monotonic() > until or cancelled(),
        ):
            if "error" in answer:
                raise failure(image, answer["error"], login.fault, status=int(answer.get("status", 0)))
            return str((answer.get("Descriptor") or {}).get("digest") or "")
    if cancelled():
        raise ExecutorError(Cause.STOPPED, f"cancelled while pulling {image}")
    detail = f"the registry of {image} did not answer within {within_s:g} s"
    raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
