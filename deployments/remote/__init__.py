"""Deployments across sites: parts, the orchestrator's records, and jobs, the provider's."""
