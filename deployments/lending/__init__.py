"""The work that this site runs for other sites, and the pause of that."""
