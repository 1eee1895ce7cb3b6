"""One-offs: commands that run as a service of a deployment would."""
