"""Counts for each hour which resources people, teams and deployments have used."""
