"""Costs between sites: the meter, statements, budgets and contracts (docs/site/pools-and-costs.md)."""
