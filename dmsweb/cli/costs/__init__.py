"""The verbs about costs: statements, contracts and budgets."""
