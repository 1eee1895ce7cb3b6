"""Looks at, copies and changes files inside allocations and volumes."""
