"""Files and folders that travel with an ensemble, in parts that are named by their BLAKE3 hash."""
