"""Containers on a Docker Engine or on Podman's compatible socket."""
