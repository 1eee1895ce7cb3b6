"""Services that write allocations: their start, end, restarts, health and samples."""
