"""Use cases that write bids: answer requests, and hold bidding rounds."""
