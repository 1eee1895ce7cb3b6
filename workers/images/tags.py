"""Asks registries what their tags name. The engine does that, because it knows their certificates and mirrors."""

from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from workers.executors.base import ExecutorError
lazy from workers.docker.folders import ENGINE
lazy from workers.images.checks import fetch_registry_digest


def resolve_tag_digest(workload: Workload) -> str:
    """Return the digest that its registry has for the image of an execution. Raise Refusal if it does not tell."""
    try:
        return fetch_registry_digest(ENGINE, workload)
    except ExecutorError as error:
        raise Refusal("tag_unknown", error.detail, status=409) from None


def find_local_image_id(name: str) -> str:
    """Return the id of the image that has a name on this machine; empty if there is none, or the engine is away."""
    try:
        with ENGINE.translate_errors("looking at an image"):
            return str(ENGINE.client().inspect_image(name)["Id"])  # type: ignore[no-untyped-call]
    except ExecutorError:
        return ""
