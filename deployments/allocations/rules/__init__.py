"""Rules of allocations: health, failures, recovery and resource use."""
