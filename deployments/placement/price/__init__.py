"""The price of a deployment for an hour, and the amount above which its owner wants to be asked."""
