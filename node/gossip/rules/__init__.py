"""The format of the records, and the choices of a round of gossip."""
