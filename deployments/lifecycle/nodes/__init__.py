"""The consequences for deployments when a node is drained, lost or given up, or has free resources again."""
