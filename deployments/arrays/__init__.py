"""Arrays: one ensemble that runs once for each index, or for each line of a file."""
