"""A site and the lender that runs its work. All modules share this one pair."""
