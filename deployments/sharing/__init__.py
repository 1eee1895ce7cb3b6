"""The people and the team with whom a deployment is shared."""
