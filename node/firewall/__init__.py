"""The firewall: what workloads may reach from the machines of this site."""
