"""The repository of the site's backups, its snapshots, and the runs that make and prove them."""
