"""Files that travel between this machine and a site: uploads, compose projects and results."""
