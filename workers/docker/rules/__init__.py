"""Rules that write and read the engine's documents of containers."""
