"""Chains: a deployment or an array that waits for the end of others, and may mount their results."""
