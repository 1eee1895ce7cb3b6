"""Formats of bid requests and signed bids, and the lots of waves."""
