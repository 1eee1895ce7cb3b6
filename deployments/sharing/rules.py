"""The place at which migrations import `Level`."""

from deployments.rules.sharing import Level

__all__ = ["Level"]
