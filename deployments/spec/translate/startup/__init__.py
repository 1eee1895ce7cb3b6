"""Translate how a service starts and stops: its order among the others, its command and its hooks."""
