"""Arrays on the pages: their line in lists, their own page, and the archive of their results."""
