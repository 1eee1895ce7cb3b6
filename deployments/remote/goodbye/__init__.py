"""A site that shuts down says what keeps running, and tells the sites with which it shares work."""
