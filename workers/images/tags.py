"""Asks registries what their tags name. The engine does that, because it knows their certificates and mirrors."""

from __future__ import annotations

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.workload.model import Workload
from workers.executors.base import ExecutorError


def digest_of(workload: Workload) -> str:
    """Return the digest that its registry has for the image of an execution. Raise Refusal if it does not tell."""
    # Imported here, because only this needs the engine's library.
    from workers.executors.docker.folders import ENGINE
    from workers.images.checks import digest_now

    try:
        return digest_now(ENGINE, workload)
    except ExecutorError as error:
        raise Refusal("tag_unknown", error.detail, status=409) from None
