"""The entry points of lower topics that need the engine or a higher topic."""
