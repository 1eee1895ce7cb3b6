"""Keeps the endpoints of tests away from real networks: an endpoint contacts the router as soon as it is bound."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal

VARIABLE: Final = "DMS_IROH_NAMESPACE_PREFIX"
NAMED_NAMESPACES: Final = Path("/run/netns")


def require_allowed_namespace() -> None:
    """If the variable is set, raise Refusal unless this thread is in a network namespace whose name begins with it."""
    prefix = os.environ.get(VARIABLE)
    if not prefix:
        return
    for namespace in NAMED_NAMESPACES.glob(f"{prefix}*"):
        with suppress(OSError):  # another test has just deleted its namespace
            if namespace.samefile("/proc/thread-self/ns/net"):
                return
    raise Refusal(
        "endpoint_not_allowed",
        f"the endpoint may not start outside the network namespaces {prefix}*, because {VARIABLE} is set",
    )
