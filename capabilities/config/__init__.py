"""The timeouts and limits that a site can set, and the tuning of its processes."""
