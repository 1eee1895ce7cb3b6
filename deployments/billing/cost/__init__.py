"""Costs between sites: the meter, statements, budgets and contracts (docs/costs.md)."""
