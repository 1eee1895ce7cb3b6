"""Behaviors about costs."""
