"""The firewall of a node: one table of nftables, which keeps guarded workloads from the machine and its networks."""
