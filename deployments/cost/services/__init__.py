"""Use cases about costs."""
