"""Checks before a container is created: its image is present, its owner may use it, and it runs on this machine."""

import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from typing import Literal, NoReturn

from django.conf import settings
from docker.errors import NotFound
from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from capabilities.rules.hosts import is_public
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import parse_platform_architecture
from deployments.rules.images import ALWAYS, BUILT, ID, NEVER
from deployments.secrets.rules.registries import HUB, parse_image_registry
from node.allowances.rules import AllowanceHint, build_image_allowance
from node.images.rules import normalize_image_name
from node.machines.rules.engines import TAGS
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images import access, records
from workers.images.access import (
    EVERYBODY,
    OWN_SITE,
    ImageAccessStore,
    ImageDenial,
    find_image_denial,
    is_built_by_site,
)
from workers.images.engine_requests import stream_engine_request
from workers.images.logins import ANONYMOUS, RegistryAuth, find_workload_login, load_operator_login
from workers.images.platforms import (
    EMULATORS,
    choose_image_platform,
    describe_platform_mismatch,
    inspect_image_for_platform,
    normalize_platform,
)
from workers.images.pull import pull_image
from workers.images.rules import build_pull_error


def require_allowed_registry(image: str, allowed: Collection[str]) -> None:
    """Raise ExecutorError unless the image's registry has only public addresses, or the owner has named it.

    The engine connects from the machine itself. Without this check, a guest's image name could probe any port.
    """
    registry = parse_image_registry(image).lower()
    if registry == HUB or registry in map(str.lower, allowed):
        return
    host = registry[1:].partition("]")[0] if registry.startswith("[") else registry.partition(":")[0]
    try:
        addresses = [str(row[4][0]) for row in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError) as error:
        if isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN:
            detail = f"the name server does not answer for the registry {registry}"
            raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True) from error
        addresses = []
    # The engine may take any of the addresses. One answer for all cases hides which private names exist.
    if not addresses or not all(map(is_public, addresses)):
        raise ExecutorError(
            Cause.CONFINEMENT,
            f"this machine pulls for guests only from public addresses, and {registry} has none; "
            f"its owner can allow it: DMS_GUEST_REGISTRIES={registry}",
        )


def ensure_image_ready(engine: Engine, request: ExecutionRequest, private: ImageAccessStore) -> Image:
    """Make sure that the image is present, allowed and suitable, and return the engine's document of it.

    ExecutorError with a named cause says what is wrong.

    * `pull_policy` says when to ask the registry: `always`, `never`, or by default only for a missing image.
    * When a registry gave an image only to a login, each further owner must pull it once with their own login.
    * People of this site use the login of the machine's operator (`docker login`). Guests bring
      their own, and get images only from public registries and those that the operator has named.
    * A guest gets an image that the machine's owner has put here only if it is offered, or if its registry confirms it.
    """
    image, policy = request.workload.image, request.workload.pull_policy
    document = find_engine_image(engine, image, choose_image_platform(engine, request.workload))
    platform = request.workload.platform
    denied = find_image_denial(engine, document, request, private) if document else None
    if (
        document
        and denied
        and str(document["Id"]).removeprefix("sha256:").startswith(image.removeprefix("sha256:"))
    ):
        document = denied = None  # so that nobody finds out the ids of others' images, digit by digit
    if document is None and ID.fullmatch(image):
        hint = "an image that was built or loaded by hand needs a name: docker tag ID NAME"
        raise ExecutorError(Cause.IMAGE_MISSING, f"you have no image {image} on this machine; {hint}")
    if image.startswith(BUILT) and (document is None or denied):
        raise ExecutorError(Cause.IMAGE_MISSING, f"you have built no image {image} on this machine")
    if document is None or not _matches_platform(document, platform):
        if policy == NEVER:
            which = f" for {platform}" if document else ""
            detail = f"image {image}{which} is not on this machine, and pull_policy is never"
            raise ExecutorError(Cause.IMAGE_MISSING, detail)
        document = _pull_and_record(engine, request, private)
    elif denied is ImageDenial.NOT_OFFERED:
        document = _authorize_guest(document, engine, request, private)
    elif denied:
        document = _authorize_by_pull(denied, engine, request, private)
    elif policy == ALWAYS:
        document = _pull_and_record(engine, request, private)
    # The kernel of a remote engine is not visible from here.
    emulators = EMULATORS if engine.address.startswith("unix://") else None
    if reason := describe_platform_mismatch(document, engine.platform, emulators):
        hint = "name an image for this machine, or ask for another machine (resources.cpu.architecture)"
        raise ExecutorError(Cause.START_FAILED, f"image {image} does not run here: {reason}; {hint}")
    records.record_use(private.get_folder(str(document["Id"])))
    return document


def _matches_platform(document: Image, platform: str) -> bool:
    """Say whether an image is for the platform. Without the containerd store, a name has only one."""
    wanted = parse_platform_architecture(platform)
    return not wanted or normalize_platform(None, document.get("Architecture"))[1] == wanted


def _authorize_by_pull(
    denied: ImageDenial, engine: Engine, request: ExecutionRequest, private: ImageAccessStore
) -> Image:
    """Ask the registry whether the owner may use an image that is already here, and return what it delivers."""
    here = f"image {request.workload.image} is on this machine, but {denied.value}"
    if request.workload.pull_policy == NEVER:
        raise ExecutorError(Cause.IMAGE_UNAUTHORIZED, f"{here}, and pull_policy is never")
    try:
        return _pull_and_record(engine, request, private)
    except ExecutorError as error:
        if error.cause is Cause.STOPPED:
            raise
        raise error.with_detail(f"{here}; {error.detail}") from error


def _authorize_guest(
    local: Image, engine: Engine, request: ExecutionRequest, private: ImageAccessStore
) -> Image:
    """Return the image for a guest who names one that the machine's owner has not offered.

    That is the `local` one if it is public, and otherwise the one that the registry has under this name.
    """
    image, policy = request.workload.image, request.workload.pull_policy
    if policy != ALWAYS and _has_public_source(engine, local, request):
        private.grant(str(local["Id"]), EVERYBODY)
        return local
    offer = AllowanceHint(whom="", by="its owner").to(build_image_allowance(image))
    refusal = f"image {image} is on this machine, but {ImageDenial.NOT_OFFERED.value}; {offer}"
    if policy == NEVER:
        raise ExecutorError(Cause.IMAGE_UNAUTHORIZED, refusal)
    try:
        return _pull_and_record(engine, _pin_to_registry_digest(engine, request), private)
    except ExecutorError as error:
        if error.cause is Cause.STOPPED:
            raise
        # Waiting for a registry makes sense only if the image came from one.
        if error.transient and _list_pull_sources(local):
            raise error.with_detail(f"{refusal}; {error.detail}") from error
        raise ExecutorError(Cause.IMAGE_UNAUTHORIZED, f"{refusal}; {error.detail}") from error


def _list_pull_sources(image: Image) -> list[str]:
    """Return NAME@DIGEST for each registry from which the image may have come."""
    repositories = records.list_image_repositories(image)
    return [name for name in image.get("RepoDigests") or () if name.partition("@")[0] in repositories]


def _has_public_source(engine: Engine, image: Image, request: ExecutionRequest) -> bool:
    """Say whether a registry that guests may use gives this very image to everybody."""
    return any(
        _is_open_to_guests(source) and _is_public(engine, source, request.cancelled)
        for source in _list_pull_sources(image)
    )


def _is_open_to_guests(image: str) -> bool:
    with suppress(ExecutorError):
        require_allowed_registry(image, settings.GUEST_REGISTRIES)
        return True
    return False


def _pin_to_registry_digest(engine: Engine, request: ExecutionRequest) -> ExecutionRequest:
    """Return the request with the digest of its tag. Pulling the tag would take it away from the owner's image."""
    image = request.workload.image
    if "@" in image or TAGS in engine.traits.limitations:
        return request
    require_allowed_registry(image, settings.GUEST_REGISTRIES)
    digest = _fetch_manifest_digest(
        engine,
        image,
        _choose_login(request.workload, request.withholds_logins),
        request.cancelled,
        NUMBERS.docker_timeout_s,
    )
    pinned = f"{parse_repository_tag(image)[0]}@{digest}"
    return replace(request, workload=replace(request.workload, image=pinned))


def _pull_and_record(engine: Engine, request: ExecutionRequest, private: ImageAccessStore) -> Image:
    """Pull the image with the login that applies to its owner, and record who may use it."""
    image, login = request.workload.image, _choose_login(request.workload, request.withholds_logins)
    if request.is_guest:
        require_allowed_registry(image, settings.GUEST_REGISTRIES)
    request.progress("image 0 %")
    # Docker pulls a digest that it already knows without asking the registry.
    if "@" in image and TAGS not in engine.traits.limitations:
        _fetch_manifest_digest(engine, image, login, request.cancelled, NUMBERS.docker_timeout_s)
    before, began = records.list_engine_images(engine), time.time()
    with access.mark_during_pull(engine, image, before) as renew_mark:

        def report_progress(text: str) -> None:
            renew_mark()
            request.progress(text)

        pull_image(
            engine,
            image,
            timeout_s=NUMBERS.docker_pull_timeout_s,
            progress=report_progress,
            cancelled=request.cancelled,
            too_large=request.too_large,
            login=login,
            platform=request.workload.platform,
        )
        ended = time.time()
        request.progress("image 100 %")
        document = find_engine_image(engine, image, choose_image_platform(engine, request.workload))
        if document is None:
            detail = "the image vanished after it was obtained"
            raise ExecutorError(Cause.IMAGE_MISSING, detail, transient=True)
        image_id = str(document["Id"])
        earlier = next((listed_image for listed_image in before if listed_image["Id"] == image_id), None)
        denied = find_image_denial(engine, earlier, request, private) if earlier else None
        if earlier and denied and _is_false_claim(engine, earlier, denied, request):
            _disown(engine, document, earlier, _parse_repository(image))
        if not login.header or _is_public(engine, image, request.cancelled):
            private.grant(image_id, EVERYBODY if _is_open_to_guests(image) else OWN_SITE)
        # A pull does not take an image away from the others if the machine's owner has put it there.
        elif earlier is None or denied not in (None, ImageDenial.NOT_OFFERED):
            access.mark_private(engine, image_id)
            private.grant(image_id, request.owner_did)
    records.record_pull(private.get_folder(image_id), document, earlier, request, (began, ended))
    return document


def _is_false_claim(engine: Engine, earlier: Image, denied: ImageDenial, request: ExecutionRequest) -> bool:
    """Say whether a pull is no evidence that its registry has an image which was here before.

    The engine downloads nothing if a manifest names an id that it has, so any registry can claim any image. For a
    guest, only a repository counts in whose name the image was here, unless the image is public anyway.
    """
    if is_built_by_site(earlier, denied):
        return True
    names = (*records.list_image_tags(earlier), *_list_pull_sources(earlier))
    return (
        request.is_guest
        and _parse_repository(request.workload.image) not in map(_parse_repository, names)
        and not _has_public_source(engine, earlier, request)
    )


def _parse_repository(image: str) -> str:
    return str(parse_repository_tag(normalize_image_name(image))[0])


def _disown(engine: Engine, document: Image, earlier: Image, repository: str) -> NoReturn:
    """Take the names of a pull from `repository` away from somebody else's image, and refuse it."""
    keys: tuple[Literal["RepoTags", "RepoDigests"], ...] = ("RepoTags", "RepoDigests")
    for key in keys:
        for name in set(document.get(key) or ()) - set(earlier.get(key) or ()):
            # Podman lists a new digest under the owner's names too, and removing one of those deletes the image.
            if _parse_repository(name) != repository:
                continue
            with engine.translate_errors(f"removing the name {name}"), suppress(NotFound):
                engine.client().remove_image(name, force=True, noprune=True)
    raise ExecutorError(
        Cause.IMAGE_UNAUTHORIZED, "its registry names an image that was built here for another, or is private"
    )


def _choose_login(workload: Workload, withholds_logins: bool) -> RegistryAuth:
    repository, _ = parse_repository_tag(workload.image)
    return find_workload_login(workload) or (
        ANONYMOUS if withholds_logins else load_operator_login(repository)
    )


def find_engine_image(engine: Engine, image: str, platform: str | None = None) -> Image | None:
    """Return the engine's document of an image, or None when the engine does not have it."""
    with engine.translate_errors(f"looking for {image}"):
        try:
            return inspect_image_for_platform(engine, image, platform)
        except NotFound:
            return None


def fetch_registry_digest(engine: Engine, workload: Workload, *, withholds_logins: bool) -> str:
    """Return the digest that its registry has for the image of an execution of this site. Nothing is pulled."""
    engine.require_feature(TAGS)
    login = _choose_login(workload, withholds_logins)
    return _fetch_manifest_digest(engine, workload.image, login, lambda: False, NUMBERS.docker_public_s)


def _is_public(engine: Engine, image: str, cancelled: Callable[[], bool]) -> bool:
    """Say whether the registry returns the manifest of the image without a login, within `docker_public_s`."""
    with suppress(ExecutorError):
        _fetch_manifest_digest(engine, image, ANONYMOUS, cancelled, NUMBERS.docker_public_s)
        return True
    return False


def _fetch_manifest_digest(
    engine: Engine, image: str, login: RegistryAuth, cancelled: Callable[[], bool], within_s: float
) -> str:
    """Return the digest of the image's manifest; ExecutorError unless the registry gives that to the login in time."""
    until = time.monotonic() + within_s
    with engine.translate_errors(f"asking for the manifest of {image}"):
        for response in stream_engine_request(
            engine,
            "GET",
            f"/distribution/{image}/json",
            headers=login.headers,
            stopped=lambda: time.monotonic() > until or cancelled(),
        ):
            if "error" in response:
                raise build_pull_error(
                    image, response["error"], login.fault, status=int(response.get("status", 0))
                )
            return str((response.get("Descriptor") or {}).get("digest") or "")
    if cancelled():
        raise ExecutorError(Cause.STOPPED, f"cancelled while pulling {image}")
    detail = f"the registry of {image} did not answer within {within_s:g} s"
    raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
