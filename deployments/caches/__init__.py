"""The cache that each person has on each machine for their jobs: who has one, and when it is in use."""
