"""Messages to allocations: what each of them answers."""
