"""People who use this site from a computer that has no site: guest accounts, and the keys of their computers."""
