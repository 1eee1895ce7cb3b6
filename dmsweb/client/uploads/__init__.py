"""Files that travel from this computer to a site, including compose projects."""
