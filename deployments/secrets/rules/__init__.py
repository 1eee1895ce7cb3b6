"""Which secrets a workload names, and how its log hides them."""
