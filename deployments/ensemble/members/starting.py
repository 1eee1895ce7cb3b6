"""Read how the program of a container starts: in a terminal, or without the entrypoint of its image."""

from __future__ import annotations

from typing import Final

from deployments.ensemble import fragments
from deployments.ensemble.members.fields import Fields

TTY: Final = "tty"
# An empty `entrypoint` has always meant the image's, so leaving that out needs a member of its own.
IMAGE_ENTRYPOINT: Final = "image_entrypoint"
MEMBERS: fragments.Schema = {
    TTY: {"type": "boolean", "description": "docker: its program runs in a terminal; default: false"},
    IMAGE_ENTRYPOINT: {
        "type": "boolean",
        "description": "docker: without `entrypoint`, that of the image runs; default: true",
    },
}


def read_starting(execution: Fields) -> dict[str, object]:
    """Return the members that differ from their defaults."""
    found: dict[str, object] = {}
    if execution.boolean(TTY):
        found[TTY] = True
    if execution.boolean(IMAGE_ENTRYPOINT) is False:
        found[IMAGE_ENTRYPOINT] = False
    return found
