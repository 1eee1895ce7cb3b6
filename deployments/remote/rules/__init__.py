"""The rules about parts and leases that both ends of a message share."""
