"""A site with three people, on which a test plays the worker."""

from __future__ import annotations

from tests.support.deployments.scene import scene

__all__ = ["scene"]
