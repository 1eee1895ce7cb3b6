"""The rows of updates and moves: what people wish, what a plan changes, and the volumes that travel."""
