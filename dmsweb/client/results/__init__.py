"""Downloads of results. Each one is staged whole beside its destination, and then placed by one set of rules."""
