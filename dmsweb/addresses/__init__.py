"""Services in a browser: each has an origin of its own, behind the site's login."""
