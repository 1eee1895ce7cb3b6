"""The logs of allocations, as people and programs read them."""
