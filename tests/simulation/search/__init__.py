"""A seeded search for orders of commands and faults that break an invariant."""
