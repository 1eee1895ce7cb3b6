"""Gives a job its Python packages. `installer` runs in the job's container, and the other modules on the node."""
