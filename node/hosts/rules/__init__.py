"""The lease of the leader, and what the loss of each machine would cost."""
