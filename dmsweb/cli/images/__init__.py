"""The verbs of container images."""
