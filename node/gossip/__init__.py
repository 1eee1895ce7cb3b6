"""Gossip: sites exchange signed records of themselves and of the other members of their shared pools."""
