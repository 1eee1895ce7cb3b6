"""Rounds of gossip, and the records that they sign and store."""
