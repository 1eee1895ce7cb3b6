"""The ways to running work: ports, terminals, logs, files, shares, and its private network."""
