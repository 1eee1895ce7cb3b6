"""The hosts of a site: the nodes that have its keys. One of them is the leader."""
