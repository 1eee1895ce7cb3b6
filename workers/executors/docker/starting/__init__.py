"""What the start of a container takes over or brings along: the container before it, volumes, and limits."""
