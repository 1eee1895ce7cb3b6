"""The top-level packages of the product."""

SOURCE_PACKAGES = ("workers", "deployments", "node", "capabilities", "dmsweb")
