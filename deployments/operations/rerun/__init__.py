"""The same `run` again: which job it means, and whether the folder has changed since that one was uploaded."""
