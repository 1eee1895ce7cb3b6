"""The verbs of a deployment's private network."""
