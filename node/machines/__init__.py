"""The machine of a node: hardware, onboarding, ledger, ports."""
