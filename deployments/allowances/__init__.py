"""The options of workloads that need an allowance, and the rights that their containers get."""
