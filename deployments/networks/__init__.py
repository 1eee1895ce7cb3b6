"""The private network of a deployment that runs on several machines."""
