"""Where and when a job ran, and why it waited in between."""
