"""The periodic tasks of the site as the admin shows them, and the lease of the beat that sends them."""
