"""The rules that `reconcile` applies. Each is a pure function that reads the facts and yields actions."""
