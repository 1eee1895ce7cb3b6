"""The name of a deployment, which the site and the command line derive alike."""

from __future__ import annotations

from deployments.ensemble.model import Ensemble

NAME_MAX = 60


def name_of(config: Ensemble, asked: str = "") -> str:
    """Return the name that a deployment of the ensemble gets."""
    return (asked or config.metadata.get("name") or ", ".join(config.allocations))[:NAME_MAX]
