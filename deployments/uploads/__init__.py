"""Files and folders that travel with an ensemble, in chunks that are named by their BLAKE3 hash."""
