"""Bids: requests for them, the nodes' answers, and the bidding rounds."""
