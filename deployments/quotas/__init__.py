"""Quotas: the limits on what one account may use."""
