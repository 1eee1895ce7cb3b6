"""Things that recur: their times, the periodic tasks of the site, and the lease of the beat that sends them."""
