"""The profile of a machine in its bids: benchmark figures, location, price and preferences."""
