"""The registries that the engine may ask for the work of another site.

The engine connects from the machine itself. Without this check, an image's name would probe any port that it reaches.
"""

from __future__ import annotations

import socket
from collections.abc import Collection

from capabilities.rules.hosts import is_public
from deployments.storage.secret.rules.registries import HUB, parse_image_registry
from workers.executors.base import Cause, ExecutorError


def require_allowed_registry(image: str, allowed: Collection[str]) -> None:
    """Raise ExecutorError unless the image's registry has only public addresses, or the owner has named it."""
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
            f"this machine pulls for other sites only from public addresses, and {registry} has none; "
            f"its owner can allow it: DMS_GUEST_REGISTRIES={registry}",
        )
