"""Brings this node to its desired state: prepares, starts, stops and collects the instances placed on it."""
