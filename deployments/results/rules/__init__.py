"""The formats of results, and when a job continues with them."""
