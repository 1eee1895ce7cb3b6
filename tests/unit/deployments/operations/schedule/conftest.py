"""A site whose clock a test moves, and on which it plays the worker."""

from __future__ import annotations

from tests.support.deployments.scene import Scene, make_service, scene  # noqa: F401
from tests.support.deployments.schedules import _travelling, clock

__all__ = ["_travelling", "clock"]
