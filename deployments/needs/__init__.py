"""What paused, scheduled and waiting work needs, and the warnings of commands that take it away."""
