"""Changes of deployments: the next version, its difference, and the history."""
