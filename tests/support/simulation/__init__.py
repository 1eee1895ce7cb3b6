"""Whole sites in one thread, on a simulated clock. docs/development/testbed.md shows how to use them."""
