"""Connections to TCP ports of running allocations, on this node, on other nodes and on other sites."""
