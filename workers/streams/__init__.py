"""The streams from and to running work: logs, terminals and ports."""
