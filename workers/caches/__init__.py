"""The cache that each person has on each machine, for the downloads and compiled kernels of their jobs."""
