"""Computers without a site, which join an account with a link and then reach this site by their keys."""
