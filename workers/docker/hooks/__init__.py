"""The hooks of a container: commands before its start, after its start and before its stop, and its pause."""
