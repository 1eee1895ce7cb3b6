"""Does for a build what the classic builder of an engine lacks: mounts, caches, and copies as BuildKit makes them."""
