"""The client's memory between commands: the jobs of each folder, their results, and what it has said."""
