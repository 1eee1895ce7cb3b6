"""`plan`: where an ensemble would run, and what would refuse it. Nothing is stored."""
