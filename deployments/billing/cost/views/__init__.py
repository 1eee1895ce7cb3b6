"""The pages about costs."""
