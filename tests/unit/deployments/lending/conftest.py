"""A provider's node, and a played orchestrator that asks for work there."""

from tests.support.deployments.provider_fixtures import node, other, site

__all__ = ["node", "other", "site"]
