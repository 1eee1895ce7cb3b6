"""Chooses among bids, and commits the resources of the winners."""
