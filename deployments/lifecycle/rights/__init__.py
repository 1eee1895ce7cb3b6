"""The rights of containers: Docker's default set, or the tight one."""
