"""Costs between sites: the meter, statements, budgets and contracts (docs/operating/costs.md)."""
