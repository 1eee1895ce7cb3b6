"""The commands of arrays."""
