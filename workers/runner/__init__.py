"""Makes this node do what its site wants: prepares, starts, stops and collects the instances that are placed on it."""
