"""The pages on which people change a deployment, follow its update, and go back to a version."""
