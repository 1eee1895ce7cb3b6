"""Parts of a container's start: the container before it, its volumes, and its limits."""
