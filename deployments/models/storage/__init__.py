"""The models of secrets, volume transfers and datasets."""
