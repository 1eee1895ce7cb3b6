"""Reads the logs of allocations, stores them in files when an attempt ends, and removes old ones."""
