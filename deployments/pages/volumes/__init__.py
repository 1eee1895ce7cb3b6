"""The pages that create a volume and bring data into it."""
