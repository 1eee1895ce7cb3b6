"""Allowances: permissions for workloads on a node that a person, a team or everybody gets beyond the default."""
