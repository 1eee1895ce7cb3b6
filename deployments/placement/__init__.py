"""Where work runs: bids, the choice among them, the commit, and what may hold it back."""
