"""The top-level packages of the product."""

from __future__ import annotations

SOURCE_PACKAGES = ("workers", "deployments", "node", "capabilities", "dmsweb")
