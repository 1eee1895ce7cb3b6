"""Templates: forms that fill in an ensemble."""
