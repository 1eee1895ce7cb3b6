"""`./dms test`: install what the tests need, as far as this machine allows it, and run pytest."""
