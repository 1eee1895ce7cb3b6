"""Asks registries what their tags name. The engine does that, because it knows their certificates and mirrors."""

from django.conf import settings

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from workers.executors.base import ExecutorError
lazy from workers.docker.folders import ENGINE
lazy from workers.images.checks import fetch_registry_digest, require_allowed_registry


def may_use_operator_logins(owner: Identity) -> bool:
    """Say whether registries get the `docker login` of this machine's operator for the images of this owner."""
    return not owner.is_guest or bool(settings.REGISTRY_LOGIN_FOR_PEERS)


def resolve_tag_digest(workload: Workload, owner: Identity) -> str:
    """Return the digest that its registry has for the image of an execution. Raise Refusal if it does not tell."""
    try:
        if owner.is_guest:
            require_allowed_registry(workload.image, settings.GUEST_REGISTRIES)
        return fetch_registry_digest(ENGINE, workload, withholds_logins=not may_use_operator_logins(owner))
    except ExecutorError as error:
        raise Refusal("tag_unknown", error.detail, status=409) from None


def find_local_image_id(name: str) -> str:
    """Return the id of the image that has a name on this machine; empty if there is none, or the engine is away."""
    try:
        with ENGINE.translate_errors("looking at an image"):
            return str(ENGINE.client().inspect_image(name)["Id"])  # type: ignore[no-untyped-call]
    except ExecutorError:
        return ""
