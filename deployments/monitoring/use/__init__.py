"""A job's use of its limits, and its cost."""
