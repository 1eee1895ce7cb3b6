"""The rules that `reconcile` follows. Each looks at the facts, and yields actions."""
