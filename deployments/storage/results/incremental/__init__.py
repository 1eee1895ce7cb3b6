"""The download of results by a client that may have some of their chunks."""
