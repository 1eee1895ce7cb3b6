"""A computer that has joined several sites: which of them a command means, and what all of them have."""
