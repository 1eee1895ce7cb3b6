"""The foundations of the engine: allocations, versions, chains of work and notices."""
