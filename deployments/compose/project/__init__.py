"""Read a compose project: its variables, and its files with all that they include, extend and override."""
