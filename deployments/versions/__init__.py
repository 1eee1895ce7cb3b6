"""The versions of deployments."""
