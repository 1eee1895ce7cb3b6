"""The resources that work has used, and their cost."""
