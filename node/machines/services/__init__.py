"""Writes about a machine: hardware facts, onboarding, ledger, ports, drain."""
