"""The arithmetic of costs, and the documents that two sites sign."""
