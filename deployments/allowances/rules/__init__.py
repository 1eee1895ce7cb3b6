"""Which options need an allowance, and the two sets of rights."""
