"""The needs of paused, scheduled and waiting work, and the warnings of commands that take them away."""
