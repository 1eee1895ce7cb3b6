"""Ports of allocations on this machine: in the browser, and for any program."""
