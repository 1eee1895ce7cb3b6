"""What work has used, and what that costs."""
